package bench

import (
	"math"
	"slices"
)

// Figure is a quantity that was measured N times, or else the reason why it was not.
type Figure struct {
	N int `json:"n"`
	*Spread
	NotMeasured string `json:"not_measured,omitempty"`
}

// Spread describes at least one value.
type Spread struct {
	Median        float64   `json:"median"`
	LowerQuartile float64   `json:"lower_quartile"`
	UpperQuartile float64   `json:"upper_quartile"`
	Min           float64   `json:"min"`
	Max           float64   `json:"max"`
	Values        []float64 `json:"values"` // in the order of their rounds
}

// add adds a value, unless the figure was given up.
func (f *Figure) add(value float64) {
	if f.NotMeasured != "" {
		return
	}
	var values []float64
	if f.Spread != nil {
		values = f.Values
	}
	values = append(values, thousandths(value))
	sorted := slices.Sorted(slices.Values(values))
	quantile := func(q float64) float64 {
		at, part := math.Modf(q * float64(len(sorted)-1))
		return thousandths(sorted[int(at)]*(1-part) + sorted[min(int(at)+1, len(sorted)-1)]*part)
	}
	f.N, f.Spread = len(values), &Spread{quantile(0.5), quantile(0.25), quantile(0.75), quantile(0), quantile(1), values}
}

// giveUp also drops the values so far, because those of the rounds that went well would flatter.
func (f *Figure) giveUp(reason string) { *f = Figure{NotMeasured: reason} }

func thousandths(v float64) float64 { return math.Round(v*1e3) / 1e3 }

func millis(us uint64) float64 { return float64(us) / 1e3 }

// rate returns MiB/s.
func rate(bytes, us uint64) float64 { return float64(bytes) / (1 << 20) / (float64(max(us, 1)) / 1e6) }
