package hostfile

import (
	"context"
	"slices"

	"fermata/protocol/api"
)

// Exempt lets these clusters use files outside the allowed directories. Call it before the first use of f.
func (f *Files) Exempt(clusters []string) { f.exempt = clusters }

type exemptKey struct{}

// For returns a context in which files are opened for a cluster.
func (f *Files) For(ctx context.Context, cluster string) context.Context {
	return context.WithValue(ctx, exemptKey{}, slices.Contains(f.exempt, cluster))
}

// rulesIn returns the rules for the cluster of ctx. A job is never exempt.
func (f *Files) rulesIn(ctx context.Context) Rules {
	user, _ := ctx.Value(userKey{}).(*api.User)
	if exempt, _ := ctx.Value(exemptKey{}).(bool); exempt && user == nil {
		return Rules{Allowed: []string{"/"}, Reserved: f.rules.Reserved}
	}
	return f.rules
}
