package private

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/rootless"
	"fermata/imageio/repository"
	"fermata/nodeagent"
	"fermata/nodeagent/admission"
	"fermata/nodeagent/lifecycle"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// agentSettings is what an anchor writes to the standard input of its agent. The end of that input ends the agent.
type agentSettings struct {
	Name, StateDir, MemoryDir, Repository, Cache string
	Listen, FabricListen, Coordinator            string
	Jobs                                         admission.Dir
	Files                                        identity.Files
	MemoryBytes                                  uint64 // 0: unknown
}

// stopBudget is how long an agent may take to end. If it is killed, its guests end, too.
const stopBudget = 20 * time.Second

// StartAgent starts the node's agent as a child of this process, and so in its control groups. It is a process of its
// own, because it has to see the anchor's lock as another's. ended is called when it has ended. stop ends it with its
// guests, and says whether it has failed.
func (n *Node) StartAgent(getenv func(string) string, ended func()) (stop func() error, err error) {
	t := n.ticket
	at, err := ownAddress(t.Coordinator, t.Interface)
	if err != nil {
		return nil, err
	}
	var ports [2]rootless.Port
	var opened []io.Closer
	release := func() {
		for _, c := range opened {
			_ = c.Close() // nothing was written
		}
	}
	defer func() {
		if err != nil {
			release()
		}
	}()
	for i := range ports {
		if ports[i], err = rootless.Reserve(at); err != nil {
			return nil, err
		}
		opened = append(opened, ports[i])
	}
	log, err := os.OpenFile(n.path("agent.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	opened = append(opened, log)
	cmd := exec.Command("/proc/self/exe", "job", "agent")
	cmd.Args[0], cmd.Dir, cmd.Stdout, cmd.Stderr = os.Args[0], "/", log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start the job's agent: %w", err)
	}
	_ = json.NewEncoder(input).Encode(agentSettings{ // an agent that does not get them ends
		Name: n.name, StateDir: n.path("state"), MemoryDir: filepath.Join(n.scratch.Memory, "guests"),
		Repository: t.repository(), Cache: t.Cache,
		Listen: ports[0].String(), FabricListen: ports[1].String(), Coordinator: t.Coordinator.String(),
		Jobs: n.Jobs, Files: n.files(identity.RoleAgent), MemoryBytes: t.memoryHere(getenv),
	})
	waited := make(chan error, 1)
	go func() {
		waited <- cmd.Wait()
		ended()
	}()
	return func() error {
		defer release()
		_ = input.Close() // Wait may have closed it
		defer time.AfterFunc(stopBudget, func() { _ = cmd.Process.Kill() }).Stop()
		if err := <-waited; err != nil {
			return fault.New(fault.Unavailable, "the job's agent on %s has ended (%v)%s", n.name, err, lastWords(log.Name()))
		}
		return nil
	}, nil
}

// memoryHere returns the memory that the job has for guests on this node, or 0.
func (t ticket) memoryHere(getenv func(string) string) uint64 {
	if i, err := strconv.Atoi(getenv("SLURM_NODEID")); err == nil && i >= 0 && i < len(t.Shares) {
		return t.Shares[i].MemoryBytes
	}
	return t.Shares[0].MemoryBytes
}

// lastWords returns the error with which a log ends, after a colon.
func lastWords(log string) string {
	all, _ := os.ReadFile(log) // then it has none
	last := all[bytes.LastIndexByte(bytes.TrimSpace(all), '\n')+1:]
	if said, is := bytes.CutPrefix(bytes.TrimSpace(last), []byte(app.Name+": ")); is {
		return ": " + text.Shown(string(said))
	}
	return ""
}

const (
	// maxWorkers bounds the buffers of checkpoints on a large node.
	maxWorkers = 8
	// faultProcessors serve the page faults of guests while all workers store memory.
	faultProcessors = 2
)

// RunAgent is the work of the command that StartAgent runs.
func RunAgent(ctx context.Context, env *app.Env) error {
	// A batch system warns all processes of a job, which needs this one for its last checkpoint.
	env.TakeSignals(syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGPIPE)
	var s agentSettings
	if err := errors.Join(json.NewDecoder(env.Stdin).Decode(&s), env.DropInherited()); err != nil {
		return fmt.Errorf("read settings: %w", err)
	}
	ctx, dismiss := context.WithCancel(context.WithoutCancel(ctx))
	go func() { // it ends with the process
		_, _ = io.Copy(io.Discard, env.Stdin) // an error counts as the end
		dismiss()
	}()
	if err := s.run(ctx, env.Stderr); ctx.Err() == nil {
		return err
	}
	return nil
}

func (s agentSettings) run(ctx context.Context, log io.Writer) error {
	id, err := identity.Load(s.Files.Cert, s.Files.Key, s.Files.CA)
	if err != nil {
		return err
	}
	workers := min(runtime.GOMAXPROCS(0), maxWorkers)
	runtime.GOMAXPROCS(workers + faultProcessors)
	copies := int64(copiesBeside(s.MemoryBytes))
	agent, err := nodeagent.New(nodeagent.Config{
		Name: s.Name, StateDir: s.StateDir, MemoryDir: s.MemoryDir, Jobs: s.Jobs, Identity: id,
		Repository: repository.Config{Dir: s.Repository, Direct: true, Workers: workers},
		Listen:     s.Listen, FabricListen: s.FabricListen, Coordinators: []string{s.Coordinator},
		MemoryBytes: int64(s.MemoryBytes), CaptureBytes: copies, AgentBytes: copies + int64(indexBeside(s.MemoryBytes)),
		AllowedPaths: []string{"/", s.Cache}, // it can open only what the user can
		Cgroup:       lifecycle.NoCgroup, Mortal: true, DestroyOn: context.Canceled,
		Version: app.Version(), Logger: hclog.New(&hclog.LoggerOptions{Name: "agent", Output: log}),
	})
	if err != nil {
		return err
	}
	return agent.Run(ctx)
}
