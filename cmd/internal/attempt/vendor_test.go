package attempt_test

import (
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/fault"
)

func TestRun_ChangesTheProcessorVendorOnlyIfItInsists(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.nodes[0].SetCPUVendor("GenuineIntel")
	s.nodes[1].SetCPUVendor("AuthenticAMD")
	j := s.admit(uid, "1", s.nodes[0]).launch(false).running()
	s.setWork(7)
	j.warnings <- attempt.Walltime
	_, err := j.wait()
	must(t, err)
	j.epilog(j.nodes...)

	j = s.admit(uid, "1", s.nodes[1]).launch(false)
	if _, err = j.wait(); fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), "--any-cpu-vendor") {
		t.Fatalf("the attempt has ended with %v, want a mismatch that names the flag", err)
	}
	j.epilog(j.nodes...)

	s.admit(uid, "1", s.nodes[1]).script(func(c *attempt.Config) { c.Request.AnyCpuVendor = true }).running()
	if got := s.work(); !slices.Equal(got, []uint64{7, 7}) {
		t.Errorf("the guests are at the steps %v, want those of the checkpoint", got)
	}
}
