package injector_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/imageio/repository"
	"fermata/nodeagent"
	"fermata/nodeagent/nodeagenttest"
	"fermata/nodeagent/sentry"
	"fermata/protocol/api"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/injection"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// budget limits each wait of a test.
const budget = 45 * time.Second

// frameType is that of the frames that the guest busy answers. With vmmtest.FrameType, it would answer sentinels, too.
const frameType = 0x88b6

func TestMain(m *testing.M) {
	if len(os.Args) == 6 && os.Args[1] == "agent" {
		if err := runAgent(os.Args[2], os.Args[3], os.Args[4], os.Args[5]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	nodeagenttest.Main(m)
}

// runAgent runs an agent until SIGTERM, which its guests outlive.
func runAgent(dir, memory, listen, fabric string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	agent, err := nodeagent.New(nodeagent.Config{
		Name: "n1", StateDir: filepath.Join(dir, "state"), MemoryDir: memory, GuestMemory: qemu.MemoryShared,
		Repository: repository.Config{Dir: filepath.Join(dir, "repository")}, Listen: listen, FabricListen: fabric,
		Plaintext: true, AllowedPaths: []string{dir}, MemoryBytes: 1 << 30, CaptureBytes: 1 << 28, Cgroup: "none",
		DrainBudget: 100 * time.Millisecond, NoPacing: true,
		Logger: hclog.New(&hclog.LoggerOptions{Output: os.Stderr}),
	})
	if err != nil {
		return err
	}
	return agent.Run(ctx)
}

// rig is an agent in a process of its own, with a cluster of real guests. It takes the place of the coordinator.
type rig struct {
	t       *testing.T
	dir     string
	args    []string  // of the agent
	agent   *exec.Cmd // nil while none is running
	node    api.NodeClient
	cluster string
	guests  []*api.GuestSpec

	fence        *api.Fence
	since, epoch uint64 // in which the incarnation began; the newest so far
	injected     int    // number of faults so far
}

// newRig starts an agent without guests.
func newRig(t *testing.T) *rig {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.Root)
	if testing.Short() {
		t.Skip("runs guests for several seconds")
	}
	r := &rig{t: t, cluster: strings.ToLower("c" + rand.Text()[:8]), fence: &api.Fence{Store: 1, Token: 1}}
	r.dir = r.tempDir("") // with a short path, for sockets
	r.args = []string{"agent", r.dir, r.tempDir("/dev/shm"), nodeagenttest.FreeAddress(t), nodeagenttest.FreeAddress(t)}
	_, err := repository.Create(t.Context(), repository.Config{Dir: filepath.Join(r.dir, "repository")})
	r.must(err)
	t.Cleanup(r.close)
	r.startAgent()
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
	dir, err := os.MkdirTemp(parent, "fermata-faults-")
	r.must(err)
	r.t.Cleanup(func() { r.must(os.RemoveAll(dir)) })
	return dir
}

func (r *rig) close() {
	log, _ := os.ReadFile(filepath.Join(r.dir, "agent.log"))
	if r.t.Failed() || bytes.Contains(log, []byte("DATA RACE")) {
		r.t.Errorf("the agent's log:\n%s", log)
	}
	ctx, cancel := context.WithTimeout(context.Background(), budget)
	defer cancel()
	if r.agent == nil {
		r.startAgent()
	}
	_, err := r.node.DestroyGuests(ctx, &api.DestroyGuestsRequest{Fence: r.fence, Cluster: r.cluster})
	r.endAgent(syscall.SIGTERM)
	r.must(errors.Join(err, nodeagent.EndHelpers(ctx, filepath.Join(r.dir, "state"))))
}

func (r *rig) startAgent() {
	r.t.Helper()
	log, err := os.OpenFile(filepath.Join(r.dir, "agent.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	r.must(err)
	r.agent = exec.Command("/proc/self/exe", r.args...)
	r.agent.Stderr = log
	r.must(errors.Join(r.agent.Start(), log.Close()))
	options := append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	var conn *grpc.ClientConn
	r.await("the agent to answer", func() bool { // a new connection each time, which knows no back-off
		if conn != nil {
			r.must(conn.Close())
		}
		conn, err = grpc.NewClient(r.args[3], options...)
		r.must(err)
		r.node = api.NewNodeClient(conn)
		_, err := r.node.Describe(context.Background(), &api.DescribeRequest{})
		return err == nil
	})
	agent := r.agent
	go func() {
		_ = agent.Wait() // the tests kill it
		_ = conn.Close()
	}()
}

func (r *rig) endAgent(how syscall.Signal) {
	r.t.Helper()
	r.must(r.agent.Process.Signal(how))
	r.await("the end of the agent", func() bool { return r.agent.Process.Signal(syscall.Signal(0)) != nil })
	r.agent = nil
}

// addGuest adds a guest with one card to the cluster's specification.
func (r *rig) addGuest(name string, kernel []byte) *api.GuestSpec {
	path := filepath.Join(r.dir, name+".kernel")
	r.must(os.WriteFile(path, kernel, 0o644))
	spec := &api.GuestSpec{
		Name: name, Accel: "tcg", Machine: "pc-q35-7.2", Cpu: "qemu64", MemoryBytes: vmmtest.ProgramMemory, Vcpus: 1,
		Kernel: path, Firmware: "bios",
		Nics: []*api.NICSpec{{Name: "net0", Network: "lan", Mac: fmt.Sprintf("02:00:00:00:00:%02x", len(r.guests)+1)}},
	}
	r.guests = append(r.guests, spec)
	return spec
}

// program returns vmmtest.Program, with the first place of each text of a pair replaced by the second.
func (r *rig) program(pairs ...[2]string) []byte {
	program := string(vmmtest.Program())
	for _, pair := range pairs {
		if !strings.Contains(program, pair[0]) {
			r.t.Fatalf("the program lacks the instructions %x", pair[0])
		}
		program = strings.Replace(program, pair[0], pair[1], 1)
	}
	return []byte(program)
}

// bootPair boots the guest "busy", which counts and answers frames, and the guest "idle", which halts.
func (r *rig) bootPair() {
	r.addGuest("busy", r.program([2]string{"\x88\xb5", "\x88\xb6"}))                 // frameType
	r.addGuest("idle", r.program([2]string{"\xfa\xfc\xbc\x00", "\xfa\xf4\xeb\xfd"})) // cli; hlt; jmp to hlt
	r.create(&api.CreateGuestsRequest{})
	r.counts()
}

// create begins an incarnation, and returns how its guests were restored.
func (r *rig) create(req *api.CreateGuestsRequest) (loads []*api.GuestLoad) {
	r.t.Helper()
	ctx := r.t.Context()
	if !req.GetInPlace() {
		_, err := r.node.DestroyGuests(ctx, &api.DestroyGuestsRequest{Fence: r.fence, Cluster: r.cluster})
		r.must(err)
	}
	r.epoch++
	r.since = r.epoch
	req.Fence, req.Cluster, req.Epoch, req.Guests = r.fence, r.cluster, r.epoch, r.guests
	stream, err := r.node.CreateGuests(ctx, req)
	for err == nil {
		var update *api.CreateGuestsUpdate
		if update, err = stream.Recv(); update.GetLoad() != nil {
			loads = append(loads, update.GetLoad())
		}
	}
	if !errors.Is(err, io.EOF) {
		r.t.Fatal(err)
	}
	_, err = r.node.ReleaseGuests(ctx, &api.ReleaseGuestsRequest{Fence: r.fence, Cluster: r.cluster})
	r.must(err)
	return loads
}

// restore goes back to a checkpoint. It fails unless all guests are restored in the given way.
func (r *rig) restore(image *api.NodeImage, way string) {
	r.t.Helper()
	req := &api.CreateGuestsRequest{
		Images: image.GetGuests(), Packs: image.GetPacks(), Memory: api.MemoryLoading_MEMORY_LOADING_EAGER,
		InPlace: way == api.WayInPlace, ShareMemory: way == api.WayShared,
	}
	if way == api.WayLazy || way == api.WayShared {
		req.Memory = api.MemoryLoading_MEMORY_LOADING_LAZY
	}
	for _, g := range req.Images {
		g.CapturedLive = true
	}
	loads := r.create(req)
	if len(loads) != len(r.guests) || slices.ContainsFunc(loads, func(l *api.GuestLoad) bool { return l.Way != way }) {
		r.t.Fatalf("guests were restored as %v, want %s", loads, way)
	}
}

// checkpoint takes a live checkpoint.
func (r *rig) checkpoint() *api.NodeImage {
	r.t.Helper()
	return r.round(&api.PrepareRoundRequest{Mode: api.CaptureMode_CAPTURE_MODE_LIVE})
}

// round takes a checkpoint of the kind that req describes.
func (r *rig) round(req *api.PrepareRoundRequest) *api.NodeImage {
	r.t.Helper()
	return r.complete(r.prepare(req))
}

// prepare begins a round.
func (r *rig) prepare(req *api.PrepareRoundRequest) *api.Round {
	r.t.Helper()
	r.epoch++
	round := &api.Round{Fence: r.fence, Cluster: r.cluster, Epoch: r.epoch}
	req.Round, req.Nodes, req.PauseBudgetMs = round, []string{"n1"}, 30_000
	_, err := r.node.PrepareRound(r.t.Context(), req)
	r.must(err)
	return round
}

// complete takes a prepared round to its end.
func (r *rig) complete(round *api.Round) (image *api.NodeImage) {
	r.t.Helper()
	ctx := r.t.Context()
	_, err := r.node.CutRound(ctx, &api.CutRoundRequest{Round: round})
	r.must(err)
	stream, err := r.node.PersistRound(ctx, &api.PersistRoundRequest{Round: round})
	for err == nil {
		var update *api.PersistRoundUpdate
		if update, err = stream.Recv(); update.GetImage() != nil {
			image = update.GetImage()
		}
	}
	if !errors.Is(err, io.EOF) {
		r.t.Fatal(err)
	}
	_, err = r.node.FinishRound(ctx, &api.FinishRoundRequest{Round: round, Committed: true})
	r.must(err)
	return image
}

// inject begins a fault that is described like "pause guests=busy for=1h".
func (r *rig) inject(line string) *api.FaultState {
	r.t.Helper()
	state, err := r.try(line)
	r.must(err)
	return state
}

// isRefused checks that a fault cannot begin, for a reason with these words.
func (r *rig) isRefused(line, why string) {
	r.t.Helper()
	if _, err := r.try(line); err == nil || !strings.Contains(err.Error(), why) {
		r.t.Errorf("%s: %v, want %q", line, err, why)
	}
}

func (r *rig) try(line string) (*api.FaultState, error) {
	r.t.Helper()
	words := strings.Fields(line)
	f := &api.Fault{Kind: words[0], Seed: 1}
	for _, pair := range words[1:] {
		key, value, _ := strings.Cut(pair, "=")
		r.must(injection.Set(f, key, value))
	}
	r.injected++
	id := fmt.Sprint("f", r.injected)
	req := &api.BeginFaultRequest{
		Fence: r.fence, Cluster: r.cluster, Epoch: r.since, Id: id, Fault: f, Whole: &api.Injection{Id: id},
	}
	for i, g := range r.guests {
		req.Cards = append(req.Cards, &api.GuestCard{Guest: g.Name, Network: "lan", Mac: []byte{2, 0, 0, 0, 0, byte(i + 1)}})
	}
	return r.node.BeginFault(r.t.Context(), req)
}

// faults ends the given faults, and returns all.
func (r *rig) faults(undo ...*api.FaultState) []*api.FaultState {
	r.t.Helper()
	req := &api.ReadFaultsRequest{Fence: r.fence, Cluster: r.cluster}
	for _, f := range undo {
		req.Undo = append(req.Undo, f.GetId())
	}
	reply, err := r.node.ReadFaults(r.t.Context(), req)
	r.must(err)
	return reply.GetFaults()
}

// status returns what the agent says about a guest, once its QEMU has answered in time.
func (r *rig) status(guest string) (status *api.GuestStatus) {
	r.t.Helper()
	r.await("the status of "+guest, func() bool {
		info, err := r.node.Describe(r.t.Context(), &api.DescribeRequest{})
		r.must(err)
		for _, g := range info.GetGuests() {
			if g.GetName() == guest {
				status = g
			}
		}
		return status.GetState() != api.GuestState_GUEST_STATE_UNKNOWN
	})
	return status
}

func (r *rig) machine(guest string) qemu.State {
	r.t.Helper()
	state, err := qemu.ReadState(filepath.Join(r.dir, "state", "guests", r.cluster+"."+guest))
	r.must(err)
	return state
}

// human runs a command on the second monitor of a guest's QEMU, which works without an agent.
func (r *rig) human(guest, line string) (answer string) {
	r.t.Helper()
	monitor, err := qmp.Dial(r.t.Context(), r.machine(guest).WatchdogPath)
	r.must(err)
	err = monitor.Execute(r.t.Context(), "human-monitor-command", map[string]string{"command-line": line}, &answer)
	r.must(errors.Join(err, monitor.Close()))
	return answer
}

func (r *rig) runs(guest string) bool {
	r.t.Helper()
	return strings.Contains(r.human(guest, "info status"), "running")
}

// word reads four bytes of the RAM of the guest busy.
func (r *rig) word(address uint64) uint32 {
	r.t.Helper()
	_, value, _ := strings.Cut(r.human("busy", fmt.Sprintf("xp /1wx %#x", address)), ":")
	n, err := strconv.ParseUint(strings.TrimSpace(value), 0, 32)
	r.must(err)
	return uint32(n)
}

// The addresses of the data of vmmtest.Program.
const stepsAt, echoedAt, ringAt = 0x200008, 0x200010, 0x400000

func (r *rig) console() string {
	r.t.Helper()
	text, err := os.ReadFile(r.machine("busy").ConsolePath)
	r.must(err)
	return string(text)
}

// boots returns how often the guest busy has begun to count in this incarnation.
func (r *rig) boots() int { return strings.Count(r.console(), "C 00000001\n") }

// counts waits until the guest busy has made further steps. It stops at the first check of itself that fails.
func (r *rig) counts() {
	r.t.Helper()
	const steps = 3
	before := strings.Count(r.console(), "C ")
	r.await("the guest to count", func() bool { return strings.Count(r.console(), "C ") >= before+steps })
}

// send sends frames from the card of the guest idle to the guest busy, and returns when the switch has passed them on.
func (r *rig) send(frames int) {
	r.t.Helper()
	want := r.status("busy").GetNics()[0].GetFramesSent() + uint64(frames)
	r.write(frames, frameType, 60)
	r.await("the switch to pass frames on", func() bool { return r.status("busy").GetNics()[0].GetFramesSent() >= want })
}

// write writes frames for the guest busy to the card of the guest idle.
func (r *rig) write(frames int, kind uint16, bytes int) {
	r.t.Helper()
	machine := r.machine("idle")
	args, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", machine.PID))
	r.must(err)
	fd, err := strconv.Atoi(string(regexp.MustCompile(`local\.str=(\d+)`).FindSubmatch(args)[1]))
	r.must(err)
	process, err := machine.Process().Open()
	r.must(err)
	card, err := process.TakeFile(fd, "card")
	r.must(errors.Join(err, process.Release()))
	frame := binary.BigEndian.AppendUint16([]byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2}, kind)
	frame = append(frame, make([]byte, bytes-len(frame))...)
	for range frames {
		_, err := card.Write(frame)
		r.must(err)
	}
	r.must(card.Close())
}

// echoes waits until the guest busy has answered exactly so many frames.
func (r *rig) echoes(want uint32) {
	r.t.Helper()
	r.await(fmt.Sprint(want, " answers"), func() bool { return r.word(echoedAt) >= want })
	r.counts() // it looks for frames between any two steps
	if got := r.word(echoedAt); got != want {
		r.t.Fatalf("the guest has answered %d frames, want %d", got, want)
	}
}

// sentries returns the process IDs of the cluster's sentries.
func (r *rig) sentries() (pids []int) {
	files, err := filepath.Glob("/proc/[0-9]*/cmdline")
	r.must(err)
	for _, file := range files {
		args, _ := os.ReadFile(file) // the process may have ended
		if bytes.Contains(args, []byte("\x00"+sentry.Verb+"\x00"+r.cluster+"/")) {
			pid, err := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			r.must(err)
			pids = append(pids, pid)
		}
	}
	return pids
}

// frozen reports whether a signal has stopped the QEMU of a guest.
func (r *rig) frozen(guest string) bool {
	r.t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", r.machine(guest).PID))
	r.must(err)
	return bytes.Contains(status, []byte("State:\tT"))
}

// noTrace checks that nothing of any fault is left in the guests or beside them. It needs no agent.
func (r *rig) noTrace() {
	r.t.Helper()
	if pids := r.sentries(); len(pids) > 0 {
		r.t.Fatalf("sentries are left: %v", pids)
	}
	for _, g := range r.guests {
		if r.frozen(g.Name) || !r.runs(g.Name) {
			r.t.Fatalf("guest %s does not run", g.Name)
		}
		objects := r.human(g.Name, "qom-list /objects") + r.human(g.Name, "qom-list /chardevs")
		if regexp.MustCompile(`fault\d`).MatchString(objects) {
			r.t.Fatalf("the QEMU of guest %s has these objects: %s", g.Name, objects)
		}
		if r.agent == nil {
			continue
		}
		if s := r.status(g.Name); s.GetReason() != "" || s.GetState() != api.GuestState_GUEST_STATE_RUNNING {
			r.t.Fatalf("the agent says %v", s)
		}
	}
}
