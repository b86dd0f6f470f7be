package store

// Retention says after which checkpoints the rules for keeping them apply. Release 32f69e7 applied them only after
// automatic ones, and rules that it has stored keep that meaning.
type Retention string

// The kinds of retention. A record of an earlier release has none.
const (
	AfterAny       Retention = "any"
	AfterAutomatic Retention = "automatic"
)

// RetainsAfterAny reports whether it is known that the rules of the cluster are meant for manual checkpoints, too.
func (c Cluster) RetainsAfterAny() bool {
	return c.Retention == AfterAny || c.Retention == "" && c.StandardDevices // 78b78aa6 has created it
}
