package tier

import (
	"os"
	"testing"
)

// The Store has had no reason to look at its directory, so it never learns that this was away.
func TestTrim_LeavesNothingInACoveredDirectory(t *testing.T) {
	p, _ := onlyCopy(t)
	restore := p.hide(".")
	for cluster := range p.partner.Status().GetNewest() {
		p.partner.trim(cluster, func(uint64) bool { return false })
	}
	restore()
	if left, err := os.ReadDir(p.partner.dir); err != nil || len(left) > 0 {
		t.Errorf("the tier still has %v, %v", left, err)
	}
}
