package nodes

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store/memstore"
	"fermata/imageio/repository"
	"fermata/internal/nodestate"
	"fermata/nodeagent"
	"fermata/nodeagent/nodeagenttest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// runDaemon runs a daemon until the test ends.
func runDaemon(t *testing.T, run func(context.Context) error) {
	done := make(chan error, 1)
	go func() { done <- run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func hasSeries(from prometheus.Gatherer, name string) bool {
	families, _ := from.Gather() // it is missing then
	for _, f := range families {
		if f.GetName() == name {
			return true
		}
	}
	return false
}

// TestReady_AgreesWithTheStateOfTheNode boots no guest. Ready is what /readyz answers.
func TestReady_AgreesWithTheStateOfTheNode(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	repo, address := repository.Config{Dir: filepath.Join(t.TempDir(), "repository")}, nodeagenttest.FreeAddress(t)
	_, err := repository.Create(t.Context(), repo)
	must(err)
	state, metrics := memstore.New(memstore.Config{}), prometheus.NewRegistry()
	elector := coordinatortest.Candidate{Election: coordinatortest.NewElection(state), Address: address}
	leader, err := coordinator.New(coordinator.Config{
		Listen: []string{address}, Plaintext: true, Repository: repo, Metrics: metrics, NodeLeaseTTL: time.Second,
		State: &coordinator.State{Store: state, Elector: elector}, ShutdownGrace: time.Millisecond,
	})
	must(err)
	runDaemon(t, leader.Run)
	waittest.Until(t, stepBudget, "a leader", func() bool { return leader.Ready(t.Context()) == nil })
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	t.Cleanup(func() { must(conn.Close()) })
	operator, way := api.NewOperatorClient(conn), &registryRelay{to: api.NewRegistryClient(conn)}

	mount := filepath.Join(t.TempDir(), "mount")
	cfg := (&rig{t: t, repo: mount, nodes: map[string]*rigNode{}}).add("n1").cfg
	cfg.Coordinators = []string{way.serve(t)}
	agent, err := nodeagent.New(cfg)
	must(err)
	runDaemon(t, agent.Run)

	want := func(state nodestate.State, unready string) {
		t.Helper()
		last := ""
		waittest.Until(t, stepBudget, "agreement that the node is "+string(state), func() bool {
			list, _ := operator.ListNodes(t.Context(), &api.ListNodesRequest{}) // they show nothing then
			page, _ := operator.Browse(t.Context(), &api.BrowseRequest{Page: "nodes"})
			nodes, ready := list.GetNodes(), agent.Ready(t.Context())
			all := fmt.Sprint(map[string]bool{
				"command": len(nodes) == 1 && nodestate.Of(nodes[0], nodes[0].GetAlive()) == state,
				"page":    strings.Contains(string(page.GetBody()), ">"+string(state)),
				"lost":    hasSeries(metrics, "fermata_node_lost") == (state == nodestate.Lost),
				"mount":   hasSeries(metrics, "fermata_node_without_repository") == (state == nodestate.NoRepository),
				"ready":   (ready == nil) == (unready == "") && strings.Contains(fmt.Sprint(ready), unready),
			})
			if all != last {
				t.Log(state, all)
			}
			last = all
			return !strings.Contains(all, "false")
		})
	}
	want(nodestate.NoRepository, "is its file system mounted?")
	must(os.Symlink(repo.Dir, mount))
	want(nodestate.Alive, "")
	_, err = operator.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n1", Cordoned: true})
	must(err)
	want(nodestate.Cordoned, "")
	way.cut.Store(true)
	want(nodestate.Lost, "no lease")
	way.cut.Store(false)
	want(nodestate.Cordoned, "")
}

// registryRelay is the way from an agent to its coordinator.
type registryRelay struct {
	api.UnimplementedRegistryServer
	to  api.RegistryClient
	cut atomic.Bool
}

func (r *registryRelay) Register(ctx context.Context, req *api.RegisterRequest) (*api.RegisterReply, error) {
	if r.cut.Load() {
		return nil, fault.New(fault.Unavailable, "the node is cut off")
	}
	return r.to.Register(ctx, req)
}

// serve serves until the test ends, and returns the address.
func (r *registryRelay) serve(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	api.RegisterRegistryServer(server, r)
	runDaemon(t, func(ctx context.Context) error {
		context.AfterFunc(ctx, server.Stop)
		return server.Serve(l)
	})
	return l.Addr().String()
}
