package campaign

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store/memstore"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/injection"
	"fermata/protocol/wait/waittest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const patience = time.Minute

// rig is a real coordinator with a fake node. For checks on the host, the file CLUSTER.seen in dir says from which
// checkpoint a cluster's guests have come, and which faults they have had since. Each checkpoint has a copy,
// CLUSTER@EPOCH.seen.
type rig struct {
	t       *testing.T
	dir     string
	out     string // for results
	address string
	agent   *coordinatortest.Agent
	op      api.OperatorClient
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newRig(t *testing.T) *rig {
	t.Helper()
	dir, err := os.MkdirTemp("", "rig") // the paths of sockets must be short
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	r := &rig{t: t, dir: dir, out: filepath.Join(dir, "out"), address: "unix:" + filepath.Join(dir, "c.sock")}
	repo := repository.Config{Dir: filepath.Join(dir, "repository"), FS: &coordinatortest.Disk{}}
	_, err = repository.Create(t.Context(), repo)
	must(t, err)
	r.agent, err = coordinatortest.New(t.Context(), coordinatortest.Config{
		Name: "n1", Repository: repo, MemoryBytes: 1 << 30, Coordinators: []string{r.address},
		Socket: filepath.Join(dir, "n1.sock"), Stats: witness{r},
	})
	must(t, err)
	store := memstore.New(memstore.Config{})
	elector := coordinatortest.Candidate{Election: coordinatortest.NewElection(store), Address: r.address}
	c, err := coordinator.New(coordinator.Config{
		Listen: []string{r.address}, Plaintext: true, State: &coordinator.State{Store: store, Elector: elector},
		Repository: repo, NodeLeaseTTL: patience, ShutdownGrace: time.Second, Logger: hclog.NewNullLogger(),
		Timeouts: coordinator.Timeouts{Status: patience},
	})
	must(t, err)
	var daemons sync.WaitGroup
	t.Cleanup(daemons.Wait)
	daemons.Go(func() { _ = c.Run(t.Context()) })
	waittest.Until(t, patience, "the coordinator listens", func() bool { return len(c.Addresses()) == 1 })
	daemons.Go(func() { _ = r.agent.Run(t.Context()) })
	conn, err := remote.Dial(t.Context(), remote.Target{Addresses: []string{r.address}, Plaintext: true})
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	r.op = conn
	waittest.Until(t, patience, "the node has registered", func() bool {
		node, _ := conn.GetNode(t.Context(), &api.GetNodeRequest{Name: "n1"})
		return node.GetAlive()
	})
	return r
}

// witness writes the files CLUSTER.seen.
type witness struct{ *rig }

func (witness) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (witness) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (witness) HandleConn(context.Context, stats.ConnStats)                       {}

func (w witness) HandleRPC(_ context.Context, s stats.RPCStats) {
	note := func(cluster string, mode int, line string) {
		f, err := os.OpenFile(filepath.Join(w.dir, cluster+".seen"), os.O_WRONLY|os.O_CREATE|mode, 0o600)
		if err == nil {
			_, err = fmt.Fprintln(f, line)
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			w.t.Error(err)
		}
	}
	in, _ := s.(*stats.InPayload)
	if in == nil {
		return
	}
	switch req := in.Payload.(type) {
	case *api.CreateGuestsRequest:
		for _, image := range req.GetImages() {
			note(req.GetCluster(), os.O_TRUNC, "from "+image.GetCheckpoint())
		}
	case *api.PrepareRoundRequest:
		round := req.GetRound()
		seen, _ := os.ReadFile(filepath.Join(w.dir, round.GetCluster()+".seen")) // guests that have booted have none
		note(fmt.Sprint(round.GetCluster(), "@", round.GetEpoch()), os.O_TRUNC, string(seen))
	case *api.BeginFaultRequest:
		if !req.GetCheckOnly() {
			note(req.GetCluster(), os.O_APPEND, injection.Text(req.GetFault()))
		}
	}
}

const threeGuests = `name: sim
networks: [{name: lan}]
defaults: {memory: 16MiB, kernel: /boot/vmlinuz, nics: [{network: lan}]}
guests: [{name: a}, {name: b}, {name: c}]
`

// boots begins a campaign with a cluster of its own.
const boots = "spec: sim.yaml\nready: [{expect: ^guest}]\n"

// file writes a campaign. In its text, SEEN stands for the file of the trial's cluster.
func (r *rig) file(text string) string {
	r.t.Helper()
	path := filepath.Join(r.dir, "My Test.yaml")
	must(r.t, os.WriteFile(filepath.Join(r.dir, "sim.yaml"), []byte(threeGuests), 0o600))
	must(r.t, os.WriteFile(path, []byte(strings.ReplaceAll(text, "SEEN", "$FERMATA_CLUSTER.seen")), 0o600))
	return path
}

// ended is what a command has left.
type ended struct {
	status         int
	stdout, stderr string // which ends with the error
}

// lockedText collects what several goroutines write.
type lockedText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func execute(ctx context.Context, args ...string) ended {
	var stdout, stderr lockedText
	op := &verb.Operator{Env: &app.Env{Stdout: &stdout, Stderr: &stderr, Getenv: func(string) string { return "" }}}
	op.Remote.ConfigDir = os.DevNull + ".d"
	root := &cobra.Command{Use: app.Name, SilenceErrors: true, SilenceUsage: true}
	op.Connects(root.PersistentFlags())
	root.AddCommand(Command(op))
	root.SetArgs(append([]string{"campaign"}, args...))
	err := root.ExecuteContext(ctx)
	return ended{app.ExitCode(err), stdout.text.String(), stderr.text.String() + fmt.Sprint(err)}
}

func (r *rig) start(ctx context.Context, args ...string) ended {
	return execute(ctx, append(args, "--coordinator", r.address, "--plaintext")...)
}

// want runs a command that must end with a status.
func (r *rig) want(status int, args ...string) ended {
	r.t.Helper()
	e := r.start(r.t.Context(), args...)
	if e.status != status {
		r.t.Fatalf("%v: status %d, want %d\n%s\n%s", args, e.status, status, e.stdout, e.stderr)
	}
	return e
}

// document returns the JSON of a command that must end with a status.
func document[T any](r *rig, status int, args ...string) (doc T) {
	r.t.Helper()
	must(r.t, json.Unmarshal([]byte(r.want(status, append(args, "-o", "json")...).stdout), &doc))
	return doc
}

func (r *rig) run(status int, file string, flags ...string) outcome.Campaign {
	r.t.Helper()
	return document[outcome.Campaign](r, status, append([]string{"run", file, "--out", r.out}, flags...)...)
}

func (r *rig) trials() (all []outcome.Trial) {
	r.t.Helper()
	data, err := os.ReadFile(filepath.Join(r.out, "trials.jsonl"))
	must(r.t, err)
	for line := range strings.Lines(string(data)) {
		all = append(all, outcome.Trial{})
		must(r.t, json.Unmarshal([]byte(line), &all[len(all)-1]))
	}
	return all
}

func (r *rig) result(events grpc.ServerStreamingClient[api.Event], err error) *api.Event {
	r.t.Helper()
	must(r.t, err)
	last, err := client.Result(events, nil)
	must(r.t, err)
	return last
}

// sim starts a cluster of the user's, and returns so many checkpoints of it.
func (r *rig) sim(checkpoints int) (ids []string) {
	r.t.Helper()
	ctx := r.t.Context()
	_, err := r.op.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: []byte(threeGuests)})
	must(r.t, err)
	r.result(r.op.StartCluster(ctx, &api.StartClusterRequest{Name: "sim"}))
	for range checkpoints {
		ids = append(ids, r.result(r.op.TakeCheckpoint(ctx, &api.CheckpointRequest{Cluster: "sim"})).GetCheckpoint().GetId())
	}
	return ids
}

func (r *rig) clusters() []*api.Cluster {
	r.t.Helper()
	all, err := r.op.ListClusters(r.t.Context(), &api.ListClustersRequest{})
	must(r.t, err)
	return all.GetClusters()
}

func (r *rig) checkpoints() (ids []string) {
	r.t.Helper()
	all, err := r.op.ListCheckpoints(r.t.Context(), &api.ListCheckpointsRequest{})
	must(r.t, err)
	for _, c := range all.GetCheckpoints() {
		ids = append(ids, c.GetId())
	}
	return ids
}

func exists(path ...string) bool {
	_, err := os.Stat(filepath.Join(path...))
	return err == nil
}
