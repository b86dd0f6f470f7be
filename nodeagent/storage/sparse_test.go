package storage

import "testing"

func TestMeter_SparseCountsOnlyData(t *testing.T) {
	const size, data = 1 << 40, 1000
	for name, c := range map[string]struct{ done, want []int64 }{
		"holes first":     {[]int64{size - data, size - 400, size}, []int64{0, 600, data}},
		"unchanged parts": {[]int64{size - 300, size}, []int64{700, data}},
		"scattered data":  {[]int64{size - 4*data, size - 2*data, size}, []int64{0, 500, data}},
	} {
		m := NewMeter(data, nil)
		report := m.Sparse(size, data)
		for i, done := range c.done {
			if report(done); m.done != uint64(c.want[i]) {
				t.Errorf("%s: %d bytes are done after call %d, want %d", name, m.done, i, c.want[i])
			}
		}
	}
}
