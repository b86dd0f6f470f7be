package attempt_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// offerKernel changes whether nodes offer the transport kernel, and waits until they have registered that.
func (s *site) offerKernel(offer *api.KernelNetwork, nodes ...*node) {
	for _, n := range nodes {
		own := proto.CloneOf(offer)
		if own != nil {
			own.Address = fmt.Sprint("192.0.2.", 1+slices.Index(s.nodes, n))
		}
		n.Amend(func(info *api.NodeInfo) { info.KernelNetwork = own })
	}
	s.await("the registrations", func() bool {
		infos, err := s.config.State.Store.Nodes(s.t.Context())
		differs := func(info *api.NodeInfo) bool { return info.GetKernelNetwork().GetPort() != offer.GetPort() }
		return err == nil && len(slices.DeleteFunc(infos, differs)) >= len(nodes)
	})
}

func withAutoTransport(c *attempt.Config) {
	c.Request.SpecYaml = []byte(`{name: any, networks: [{name: lan, transport: auto}],
  guests: [{prefix: g, count: 2, memory: 16MiB, kernel: /k, nics: [{network: lan}]}]}`)
}

func TestRun_KeepsItsWorkOnNodesWithoutTheTransportKernel(t *testing.T) {
	t.Parallel()
	for _, everywhere := range []bool{false, true} {
		s, offer := newSite(t), &api.KernelNetwork{Port: 4789, Mtu: 8950}
		s.offerKernel(nil, s.nodes...)
		if s.offerKernel(offer, s.nodes[0]); everywhere {
			s.offerKernel(offer, s.nodes...)
		}
		j := s.admit(uid, "1", s.nodes[0]).script(withAutoTransport).running()
		s.setWork(7)
		j.warnings <- attempt.Walltime
		_, err := j.wait()
		must(t, err)
		j.epilog(j.nodes...)

		if everywhere { // only then has the job got the kernel's network
			s.offerKernel(nil, s.nodes[2])
			j = s.admit(uid, "1", s.nodes[2]).script(withAutoTransport)
			if _, err = j.wait(); fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), "kernel_network") {
				t.Fatalf("the attempt has ended with %v, want a mismatch that names the setting", err)
			}
			j.epilog(j.nodes...)
		}
		s.admit(uid, "1", s.nodes[1]).script(withAutoTransport).running()
		if got := s.work(); !slices.Equal(got, []uint64{7, 7}) {
			t.Errorf("the guests are at the steps %v, want those of the checkpoint", got)
		}
	}
}
