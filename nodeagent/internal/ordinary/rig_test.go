package ordinary

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/imageio/repository"
	"fermata/nodeagent"
	"fermata/nodeagent/admission"
	"fermata/nodeagent/nodeagenttest"
	"fermata/protocol/api"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/uffd"
	"fermata/vmm/vmmtest"
)

const (
	budget = 2 * time.Minute // of each wait
	user   = 61873           // has no account

	guestBytes = 256 << 20
)

// site describes an agent, and what it finds on its machine.
type site struct {
	User         int
	Device       bool           // the user may open /dev/userfaultfd
	KVM          string         // how the user may open /dev/kvm: by "group", by "acl", or not
	Umask        int            // of the agent
	Limits       map[int]uint64 // soft limits of resources
	CaptureBytes int64

	Dir, State, Memory, Listen, Fabric string // set by the rig
}

func TestMain(m *testing.M) {
	stages := map[string]func(site) error{"log-in": logIn, "agent": runAgent}
	if len(os.Args) == 3 && stages[os.Args[1]] != nil {
		var s site
		err := json.Unmarshal([]byte(os.Args[2]), &s)
		if err == nil {
			err = stages[os.Args[1]](s)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	nodeagenttest.Main(m)
}

// logIn runs as root in a mount namespace of its own, and becomes the agent.
func logIn(s site) error {
	var errs []error
	var groups []int
	if s.Device {
		errs = append(errs, s.replace(uffd.Device, 0o600, s.User))
	} else if info, err := os.Stat(uffd.Device); err == nil && info.Mode()&0o006 != 0 {
		errs = append(errs, s.replace(uffd.Device, 0o600, 0))
	}
	switch s.KVM {
	case "group":
		errs, groups = append(errs, s.replace("/dev/kvm", 0o660, 0)), []int{deviceGroup}
	case "acl":
		if err := s.replace("/dev/kvm", 0o600, 0); err != nil {
			return err // the real device must stay as it is
		}
		errs = append(errs, unix.Setxattr("/dev/kvm", "system.posix_acl_access", s.acl(), 0))
	}
	for resource, soft := range s.Limits {
		var limit unix.Rlimit
		errs = append(errs, unix.Getrlimit(resource, &limit))
		limit.Cur = soft
		errs = append(errs, unix.Setrlimit(resource, &limit))
	}
	unix.Umask(s.Umask)
	errs = append(errs, syscall.Setgroups(groups), syscall.Setgid(s.User), syscall.Setuid(s.User))
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return syscall.Exec("/proc/self/exe", []string{os.Args[0], "agent", os.Args[2]}, os.Environ())
}

const deviceGroup = user + 1

// replace covers a device with a node of its own.
func (s site) replace(device string, mode uint32, owner int) error {
	var st unix.Stat_t
	dir := s.State + "." + filepath.Base(device)
	node := filepath.Join(dir, "node")
	return errors.Join(unix.Stat(device, &st), os.Mkdir(dir, 0o755), unix.Mount("dev", dir, "tmpfs", 0, ""),
		unix.Mknod(node, unix.S_IFCHR, int(st.Rdev)), os.Chown(node, owner, deviceGroup), unix.Chmod(node, mode),
		unix.Mount(node, device, "", unix.MS_BIND, ""))
}

// acl lets the owner and the user read and write, as logind does (include/uapi/linux/posix_acl_xattr.h).
func (s site) acl() []byte {
	const version, owner, named, group, mask, others, readWrite, noID = 2, 1, 2, 4, 0x10, 0x20, 6 << 16, 1<<32 - 1
	acl, _ := binary.Append(nil, binary.LittleEndian, []uint32{ // fails only for a type without a size
		version, owner | readWrite, noID, named | readWrite, uint32(s.User), group, noID,
		mask | readWrite, noID, others, noID,
	})
	return acl
}

func runAgent(s site) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	// These are the settings of a job's agent.
	repo := repository.Config{Dir: filepath.Join(s.Dir, "repository"), Direct: true}
	repo.Workers = min(runtime.GOMAXPROCS(0), 8)
	runtime.GOMAXPROCS(repo.Workers + 2)
	if _, err := os.Stat(repo.Dir); err != nil {
		if _, err := repository.Create(ctx, repo); err != nil {
			return err
		}
	}
	agent, err := nodeagent.New(nodeagent.Config{
		Name: "n1", StateDir: s.State, MemoryDir: s.Memory, Repository: repo, Listen: s.Listen, FabricListen: s.Fabric,
		Plaintext: true, AllowedPaths: []string{s.Dir}, MemoryBytes: 8 << 30, CaptureBytes: s.CaptureBytes, Cgroup: "none",
		Jobs: admission.Dir(s.State + ".jobs"), DrainBudget: 100 * time.Millisecond, NoPacing: true, Mortal: true,
		DataPlane: []string{"/proc/self/exe", "data-plane"}, // the user cannot reach the test binary by its path
		Logger:    hclog.New(&hclog.LoggerOptions{Output: os.Stderr}),
	})
	if err != nil {
		return err
	}
	return agent.Run(ctx)
}

// rig is a mortal agent in a process of its own, with one real guest. It takes the place of the coordinator.
type rig struct {
	t *testing.T
	site
	agent *exec.Cmd // nil while none is running
	node  api.NodeClient
	guest *api.GuestSpec
	fence *api.Fence
	epoch uint64 // the newest so far
}

func newRig(t *testing.T, s site) *rig {
	mustrun.Need(t, mustrun.QEMU, mustrun.Root)
	if testing.Short() {
		t.Skip("runs guests")
	}
	r := &rig{t: t, site: s, fence: &api.Fence{Store: 1, Token: 1}}
	if s.Device {
		mustrun.Need(t, mustrun.UFFD)
	}
	if r.CaptureBytes == 0 {
		r.CaptureBytes = 64 << 20
	}
	r.Dir = r.tempDir("") // with a short path, for sockets
	r.guest = &api.GuestSpec{
		Name: "g", Accel: "tcg", Machine: "pc-q35-7.2", Cpu: "qemu64", MemoryBytes: guestBytes, Vcpus: 1,
		Kernel: filepath.Join(r.Dir, "kernel"), Firmware: "bios",
		Nics: []*api.NICSpec{{Name: "net0", Network: "lan", Mac: "02:00:00:00:00:01"}},
	}
	r.must(os.WriteFile(r.guest.Kernel, vmmtest.Program(), 0o644))
	r.start()
	return r
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) await(what string, holds func() bool) {
	r.t.Helper()
	waittest.Until(r.t, budget, what, holds)
}

func (r *rig) tempDir(parent string) string {
	dir, err := os.MkdirTemp(parent, "fermata-user-")
	r.must(err)
	r.t.Cleanup(func() { r.must(os.RemoveAll(dir)) })
	r.must(os.Chown(dir, r.User, r.User))
	return dir
}

// start starts an agent that shares only the repository and the guest's files with earlier ones.
func (r *rig) start() {
	r.t.Helper()
	r.State, r.Memory = filepath.Join(r.tempDir(""), "state"), filepath.Join(r.tempDir("/dev/shm"), "memory")
	r.Listen, r.Fabric = nodeagenttest.FreeAddress(r.t), nodeagenttest.FreeAddress(r.t)
	settings, err := json.Marshal(r.site)
	r.must(err)
	log, err := os.Create(r.State + ".log")
	r.must(err)
	agent := exec.Command("/proc/self/exe", "log-in", string(settings))
	agent.Dir, agent.Stderr, agent.SysProcAttr = "/", log, &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	r.must(errors.Join(agent.Start(), log.Close()))
	r.agent = agent
	var conn *grpc.ClientConn
	r.t.Cleanup(func() {
		if r.agent == agent {
			r.end(syscall.SIGKILL)
		}
		if text, _ := os.ReadFile(log.Name()); r.t.Failed() || bytes.Contains(text, []byte("DATA RACE")) {
			r.t.Errorf("the agent's log:\n%s", text)
		}
		if conn != nil {
			_ = conn.Close() // it may be closed
		}
	})
	options := append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	r.await("the agent to answer", func() bool { // a new connection each time, which knows no back-off
		if conn != nil {
			r.must(conn.Close())
		}
		var ended unix.Siginfo
		r.must(unix.Waitid(unix.P_PID, agent.Process.Pid, &ended, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil))
		if ended.Signo != 0 {
			r.t.Fatal("the agent has ended")
		}
		conn, err = grpc.NewClient(r.Listen, options...)
		r.must(err)
		r.node = api.NewNodeClient(conn)
		_, err := r.node.Describe(r.t.Context(), &api.DescribeRequest{})
		return err == nil
	})
}

// children returns the command lines of the agent's children by their IDs.
func (r *rig) children() map[int]string {
	found := map[int]string{}
	files, err := filepath.Glob("/proc/[0-9]*/status")
	r.must(err)
	for _, file := range files {
		if status, _ := os.ReadFile(file); bytes.Contains(status, fmt.Appendf(nil, "\nPPid:\t%d\n", r.agent.Process.Pid)) {
			pid, err := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			r.must(err)
			args, _ := os.ReadFile(filepath.Join(filepath.Dir(file), "cmdline")) // it may have ended
			found[pid] = strings.ReplaceAll(string(args), "\x00", " ")
		}
	}
	return found
}

// end ends the agent, and checks that its children end as well.
func (r *rig) end(how syscall.Signal) {
	r.t.Helper()
	pidfds := map[int]string{}
	for pid, args := range r.children() {
		if fd, err := unix.PidfdOpen(pid, 0); err == nil {
			pidfds[fd] = args
		}
	}
	r.must(r.agent.Process.Signal(how))
	if err := r.agent.Wait(); err != nil && how != syscall.SIGKILL {
		r.t.Errorf("the agent: %v", err)
	}
	r.agent = nil
	deadline := time.Now().Add(budget)
	for fd, args := range pidfds {
		ended := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		for ended[0].Revents == 0 && time.Now().Before(deadline) {
			_, _ = unix.Poll(ended, 100) // a signal may interrupt it
		}
		if _, _ = unix.Poll(ended, 0); ended[0].Revents == 0 {
			r.t.Errorf("a process has outlived its agent: %.80s", args)
			r.must(unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0))
		}
		r.must(unix.Close(fd))
	}
}

func (r *rig) complete(req *api.CreateGuestsRequest, epoch uint64) *api.CreateGuestsRequest {
	req.Fence, req.Cluster, req.Epoch, req.Guests = r.fence, "c", epoch, []*api.GuestSpec{r.guest}
	return req
}

// create begins an incarnation, and returns how its guest was restored.
func (r *rig) create(req *api.CreateGuestsRequest) (load *api.GuestLoad) {
	r.t.Helper()
	ctx := r.t.Context()
	r.epoch++
	stream, err := r.node.CreateGuests(ctx, r.complete(req, r.epoch))
	for err == nil {
		var update *api.CreateGuestsUpdate
		if update, err = stream.Recv(); update.GetLoad() != nil {
			load = update.GetLoad()
		}
	}
	if !errors.Is(err, io.EOF) {
		r.t.Fatal(err)
	}
	_, err = r.node.ReleaseGuests(ctx, &api.ReleaseGuestsRequest{Fence: r.fence, Cluster: "c"})
	r.must(err)
	r.counts()
	return load
}

// counts waits until the guest has made further steps. It stops at the first check of itself that fails.
func (r *rig) counts() {
	r.t.Helper()
	steps := func() int {
		text, err := os.ReadFile(filepath.Join(r.State, "guests", "c.g", "console.log"))
		r.must(err)
		return bytes.Count(text, []byte("C "))
	}
	before := steps()
	r.await("the guest to count", func() bool { return steps() >= before+3 })
}
