package ordinary

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/injection"
)

// The other tests end a user's agent with SIGKILL, also while it has a filler.
func TestMortalAgent_LeavesNoProcess(t *testing.T) {
	for _, c := range []struct {
		user int // root's gateway and QEMU change their user
		how  syscall.Signal
	}{{0, syscall.SIGKILL}, {user, syscall.SIGTERM}} {
		t.Run(fmt.Sprint(c.user, " ", c.how), func(t *testing.T) {
			r := newRig(t, site{User: c.user})
			r.create(r.withGateway(&api.CreateGuestsRequest{}))
			pause := &api.Fault{Kind: "pause", Seed: 1}
			r.must(injection.Set(pause, "guests", "g"))
			r.must(injection.Set(pause, "for", "1h"))
			_, err := r.node.BeginFault(t.Context(), &api.BeginFaultRequest{
				Fence: r.fence, Cluster: "c", Epoch: r.epoch, Id: "f", Fault: pause, Whole: &api.Injection{Id: "f"},
			})
			r.must(err)
			children := strings.Join(slices.Collect(maps.Values(r.children())), "\n")
			for _, name := range []string{"qemu-system", " data-plane ", " gateway ", " watchdog ", " sentry "} {
				if !strings.Contains(children, name) {
					t.Errorf("no %s among the agent's children:\n%s", name, children)
				}
			}
			r.end(c.how)
			if left, _ := os.ReadDir(r.State + "/guests/c.g"); c.how == syscall.SIGTERM && len(left) > 0 {
				t.Errorf("the guest has not been destroyed: %v", left)
			}
		})
	}
}

func (r *rig) withGateway(req *api.CreateGuestsRequest) *api.CreateGuestsRequest {
	hosts := []*api.GatewayHost{{Guest: "g", Mac: r.guest.Nics[0].Mac, Address: "10.77.0.10"}}
	lan := &api.Gateway{Network: "lan", Subnet: "10.77.0.0/16", Hosts: hosts, Outside: api.Outside_OUTSIDE_DROP}
	req.Gateways = []*api.Gateway{lan}
	return req
}
