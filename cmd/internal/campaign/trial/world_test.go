package trial_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/trial"
	"fermata/cmd/internal/operatortest"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/injection"
	"fermata/protocol/wait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// world is the coordinator of cluster demo. The consoles of its guests a and b echo what is typed, and answer the line
// "say TEXT" with "GUEST: TEXT". A fault hits once, unless it has port 1 or is a kill-process. Inject has further
// ports for mishaps.
// Each fault leaves a file with the name of its kind in dir.
type world struct {
	*operatortest.Server
	t    *testing.T
	dir  string
	op   api.OperatorClient
	deaf bool // faults cannot be cleared

	faultless map[string]outcome.Load // for the order
	planeDies bool
	lags      bool   // an attached console shows an answer only when a log has been read to its end since
	afterLoad string // what such a console shows when its log has been read while the file "ended" exists
	leads     bool   // the other way round: a log is followed only after a fault has struck

	mu         sync.Mutex
	logs       map[string]string // guarded by mu, like all below
	trimmed    int               // bytes that the logs have lost
	incomplete bool
	reads      int  // of a log to its end
	looked     bool // a log has been read while the file "ended" exists
	injected   []*api.Injection
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newWorld(t *testing.T) *world { return worldOf(t, operatortest.New(t)) }

func worldOf(t *testing.T, s *operatortest.Server) *world {
	t.Helper()
	w := &world{Server: s, t: t, dir: t.TempDir(), logs: map[string]string{}}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	server := grpc.NewServer(append(faultgrpc.ServerOptions(), grpc.WaitForHandlers(true))...)
	api.RegisterOperatorServer(server, w)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	conn, err := grpc.NewClient(listener.Addr().String(),
		append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	w.op = api.NewOperatorClient(conn)
	return w
}

func (w *world) stage(text string) trial.Stage {
	w.t.Helper()
	f, err := scenario.Parse(scenario.Source{Path: "f.yaml", Dir: w.dir, Text: text})
	must(w.t, err)
	s := trial.Stage{Operator: w.op, File: f, Cluster: "demo", Guests: []string{"a", "b"}, Networks: []string{"lan"}}
	must(w.t, f.CheckGuests(s.Guests))
	return s
}

// start runs a trial with these faults, the seed 42 and the number 7.
func (w *world) start(ctx context.Context, text string, faults ...string) (outcome.Trial, error) {
	w.t.Helper()
	s := w.stage(text + "\nplans: [{seed: 42, faults: [" + strings.Join(faults, ", ") + "]}]")
	return trial.Run(ctx, s, w.order(s))
}

func (w *world) order(s trial.Stage) trial.Order {
	return trial.Order{Number: 7, Plan: s.File.Plan(1, s.Guests), Root: w.dir, Keep: true, Faultless: w.faultless}
}

// want runs a trial that must have a verdict, for a reason that contains a text.
func (w *world) want(verdict outcome.Verdict, reason, text string, faults ...string) outcome.Trial {
	w.t.Helper()
	got, err := w.start(w.t.Context(), text, faults...)
	must(w.t, err)
	if got.Verdict != verdict || !strings.Contains(got.Reason, reason) {
		w.t.Errorf("%s\n%v\n\tgot %s: %s\n\twant %s: %s", text, faults, got.Verdict, got.Reason, verdict, reason)
	}
	return got
}

func (w *world) print(guest, text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.logs[guest] += text
}

func (w *world) log(guest string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.logs[guest]
}

// send passes on a log from a position, and returns the position that it has reached.
func (w *world) send(guest string, from int, to func(*api.ConsoleChunk) error) (int, error) {
	w.mu.Lock()
	log := w.logs[guest]
	from, incomplete := max(from, w.trimmed), w.incomplete
	w.looked = w.looked || w.has("ended")
	w.mu.Unlock()
	if from >= len(log) {
		return from, nil
	}
	return len(log), to(&api.ConsoleChunk{Data: []byte(log[from:]), Offset: uint64(from), Incomplete: incomplete})
}

func (w *world) Console(req *api.ConsoleRequest, stream grpc.ServerStreamingServer[api.ConsoleChunk]) error {
	at := int(req.GetOffset())
	if !req.GetFollow() {
		w.mu.Lock()
		w.reads++
		w.mu.Unlock()
	} else if w.leads {
		if err := wait.Until(stream.Context(), time.Millisecond, w.isStruck); err != nil {
			return err
		}
	}
	return wait.Until(stream.Context(), time.Millisecond, func() (done bool, err error) {
		at, err = w.send(req.GetGuest(), at, stream.Send)
		return !req.GetFollow(), err
	})
}

func (w *world) isStruck() (bool, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	strikes := func(in *api.Injection) bool { return in.GetFault().GetKind() != injection.DiskWatch }
	return slices.ContainsFunc(w.injected, strikes), nil
}

// peeked is a call whose first request has been read.
type peeked struct {
	attach.Stream
	first *api.AttachRequest
}

func (p *peeked) Recv() (first *api.AttachRequest, err error) {
	if first, p.first = p.first, nil; first != nil {
		return first, nil
	}
	return p.Stream.Recv()
}

func (w *world) Attach(stream attach.Stream) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	if !req.GetTarget().GetConsole() {
		return w.Server.Attach(&peeked{stream, req})
	}
	if w.afterLoad != "" {
		return w.showAfterLoad(stream)
	}
	guest := req.GetTarget().GetGuest()
	for err = stream.Send(&api.AttachReply{}); err == nil; {
		if req, err = stream.Recv(); err != nil {
			break
		}
		line := strings.TrimSpace(string(req.GetData()))
		output := "# " + line + "\r\n"
		if said, says := strings.CutPrefix(line, "say "); says {
			output += "\x1b[1m" + guest + ":\x1b[0m " + said + "\r\n"
		}
		if strings.HasPrefix(line, "ehco") {
			output += "sh: ehco: not found\r\n"
		}
		reads := w.readsSoFar()
		w.print(guest, output)
		caughtUp := func() (bool, error) { return !w.lags || w.readsSoFar() > reads, nil }
		if err = wait.Until(stream.Context(), time.Millisecond, caughtUp); err == nil {
			err = stream.Send(&api.AttachReply{Data: []byte(output)})
		}
	}
	return err
}

func (w *world) readsSoFar() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.reads
}

func (w *world) showAfterLoad(stream attach.Stream) error {
	if err := stream.Send(&api.AttachReply{}); err != nil {
		return err
	}
	return wait.Until(stream.Context(), time.Millisecond, func() (bool, error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.looked {
			return false, nil
		}
		return true, stream.Send(&api.AttachReply{Data: []byte(w.afterLoad)})
	})
}

func (w *world) Trace(_ *api.TraceRequest, stream grpc.ServerStreamingServer[api.TraceChunk]) error {
	if w.planeDies {
		return fault.New(fault.Unavailable, "the data plane has ended")
	}
	<-stream.Context().Done()
	return nil
}

func (w *world) Inject(_ context.Context, req *api.InjectRequest) (*api.Injection, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := req.GetFault()
	in := &api.Injection{Id: fmt.Sprint(len(w.injected)), Fault: f, Hits: 1}
	switch {
	case f.GetPort() == 2, f.GetKind() == injection.Clock && slices.Contains(f.GetGuests(), "a"):
		return nil, fault.New(fault.Invalid, "not here")
	case req.GetDryRun():
		return in, nil
	case f.GetPort() == 1, f.GetKind() == injection.KillProcess:
		in.Hits = 0
	case f.GetPort() == 3:
		in.Failures = []string{"half way"}
	case f.GetPort() == 4:
		in.Failures, in.Shortfalls = []string{"too little"}, []string{"too little"}
	case f.GetPort() == 5:
		in.GuestHits = map[string]uint64{"a": 1}
	}
	w.injected = append(w.injected, in)
	return in, os.WriteFile(filepath.Join(w.dir, f.GetKind()), nil, 0o600)
}

func (w *world) ClearInjections(context.Context, *api.ClearInjectionsRequest) (*api.Injections, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.deaf {
		return nil, fault.New(fault.Unavailable, "no answer")
	}
	return &api.Injections{Injections: slices.Clone(w.injected)}, os.WriteFile(filepath.Join(w.dir, "clear"), nil, 0o600)
}

func (w *world) has(name string) bool {
	_, err := os.Stat(filepath.Join(w.dir, name))
	return err == nil
}

func (w *world) ListInjections(context.Context, *api.ListInjectionsRequest) (*api.Injections, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return &api.Injections{Injections: slices.Clone(w.injected)}, nil
}
