package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/stats"

	"fermata/coordinator/coordinatortest"
	"fermata/experiments/internal/callcount"
	"fermata/experiments/result"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
	"fermata/vmm/qemu/probe"
)

// site is a coordinator and its agents.
type site struct {
	dir, program string
	nodes        int
	settings     string           // more lines for the coordinator's configuration
	support      *api.QEMUSupport // what the agents report; may be nil
	note         func(format string, args ...any)

	traffic     traffic
	calls       *callcount.FS // of all agents on the repository
	coordinator *exec.Cmd     // nil while it is not running
	operator    api.OperatorClient
	repository  *repository.Repository
	agents      []agent
	run         func(agent) // until the site ends
}

// agent is a fake agent with its certificate.
type agent struct {
	*coordinatortest.Agent
	id *identity.Identity
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }
func (s *site) address() string         { return "unix:" + s.path("coordinator.sock") }

// with sets the site up, calls measure, and ends everything that it has started.
func (s *site) with(ctx context.Context, measure func() error) (err error) {
	if err := errors.Join(os.Mkdir(s.dir, 0o700), identity.CreateCA(s.path("ca"), 24*time.Hour), s.configure()); err != nil {
		return err
	}
	repo, err := repository.Create(ctx, repository.Config{Dir: s.path("repository")})
	if err != nil {
		return err
	}
	conn, err := s.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	s.operator = api.NewOperatorClient(conn)
	if err := s.startCoordinator(); err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	var agents errgroup.Group
	defer func() {
		stop()
		err = errors.Join(err, s.stopCoordinator(), agents.Wait())
		if log, _ := os.ReadFile(s.path("log")); err != nil && ctx.Err() == nil {
			s.note("%s", log[max(len(log)-4096, 0):])
		}
	}()
	s.repository, s.calls = repo, callcount.New()
	s.run = func(a agent) { agents.Go(func() error { return a.Run(running) }) }
	if err := s.grow(ctx, s.nodes); err != nil {
		return err
	}
	return measure()
}

// grow starts agents until the site has so many nodes, and waits until all have registered.
func (s *site) grow(ctx context.Context, nodes int) error {
	for s.nodes = nodes; len(s.agents) < nodes; {
		a, err := s.agent(ctx, fmt.Sprintf("n%04d", len(s.agents)+1))
		if err != nil {
			return err
		}
		s.agents = append(s.agents, a)
		s.run(a)
	}
	_, err := s.awaitNodes(ctx, time.Time{})
	return err
}

func (s *site) issue(role identity.Role, name string) (identity.Files, error) {
	return identity.Issue(s.path("ca"), identity.Request{Role: role, Name: name}, s.path(name))
}

func (s *site) identity(role identity.Role, name string) (*identity.Identity, error) {
	f, err := s.issue(role, name)
	if err != nil {
		return nil, err
	}
	return identity.Load(f.Cert, f.Key, f.CA)
}

// configure writes the coordinator's configuration. Its first query takes longer than the default allows,
// because this one machine computes both sides of all TLS handshakes.
func (s *site) configure() error {
	f, err := s.issue(identity.RoleCoordinator, "head")
	if err != nil {
		return err
	}
	return os.WriteFile(s.path("coordinator.yaml"), fmt.Appendf(nil,
		"listen: [%q]\nrepository: %q\ncertificate: %q\nkey: %q\nca: %q\netcd: {embedded: %q}\ntimeouts: {status: 30s}\n%s",
		s.address(), s.path("repository"), f.Cert, f.Key, f.CA, s.path("etcd"), s.settings), 0o600)
}

func (s *site) dial() (*grpc.ClientConn, error) {
	id, err := s.identity(identity.RoleOperator, "operator")
	if err != nil {
		return nil, err
	}
	return s.dialAs(id)
}

func (s *site) dialAs(id *identity.Identity) (*grpc.ClientConn, error) {
	soon := grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: pollEvery, Multiplier: 1, MaxDelay: pollEvery}, MinConnectTimeout: budget}
	return grpc.NewClient(s.address(), append(faultgrpc.DialOptions(), id.DialOption(identity.RoleCoordinator, ""), grpc.WithConnectParams(soon))...)
}

func (s *site) agent(ctx context.Context, name string) (agent, error) {
	id, err := s.identity(identity.RoleAgent, name)
	if err != nil {
		return agent{}, err
	}
	a, err := coordinatortest.New(ctx, coordinatortest.Config{
		Name: name, MemoryBytes: 1 << 30, Coordinators: []string{s.address()}, Identity: id,
		Repository: repository.Config{Dir: s.path("repository"), FS: s.calls, Workers: 1},
		RetryPause: time.Second, Stats: &s.traffic, // the pause of real agents
		Support: s.support,
	})
	return agent{a, id}, err
}

// realSupport returns the machine types, processor models and flags that an agent would report here.
func realSupport(ctx context.Context) (*api.QEMUSupport, error) {
	info, err := probe.Binary(ctx, result.QEMU, nil)
	return &api.QEMUSupport{
		MachineTypes: info.MachineTypes, CpuModels: info.CPUModels, CpuFlags: strings.Join(info.CPUFlags, " "),
	}, err
}

func (s *site) startCoordinator() error {
	log, err := os.Create(s.path("log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(s.program, "coordinator", "--config", s.path("coordinator.yaml"))
	cmd.Stderr, cmd.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	s.coordinator = cmd
	return nil
}

func (s *site) stopCoordinator() error {
	cmd := s.coordinator
	if cmd == nil {
		return nil
	}
	s.coordinator = nil
	if err := errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()); err != nil {
		return fmt.Errorf("stop the coordinator: %w", err)
	}
	return nil
}

// traffic counts the messages of the calls that agents serve, and their bytes without HTTP/2 and TLS.
type traffic struct{ messages, bytes atomic.Int64 }

// HandleRPC implements stats.Handler.
func (t *traffic) HandleRPC(_ context.Context, s stats.RPCStats) {
	switch p := s.(type) {
	case *stats.InPayload:
		t.count(p.WireLength)
	case *stats.OutPayload:
		t.count(p.WireLength)
	}
}

func (t *traffic) count(bytes int) {
	t.messages.Add(1)
	t.bytes.Add(int64(bytes))
}

// TagRPC implements stats.Handler.
func (*traffic) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

// TagConn implements stats.Handler.
func (*traffic) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

// HandleConn implements stats.Handler.
func (*traffic) HandleConn(context.Context, stats.ConnStats) {}
