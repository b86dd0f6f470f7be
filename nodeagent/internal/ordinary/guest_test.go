package ordinary

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
	"fermata/vmm/yama"
)

const (
	dataAt    = 32 << 20 // the guest's program leaves the memory from here on alone
	diskBytes = 16 << 20
)

func (r *rig) addDisk() {
	path := filepath.Join(r.Dir, "disk")
	r.must(errors.Join(os.WriteFile(path, nil, 0o644), os.Truncate(path, diskBytes)))
	r.guest.Disks = []*api.DiskSpec{{Name: "d", Path: path, Format: "raw"}}
}

func (r *rig) machine() qemu.State {
	r.t.Helper()
	state, err := qemu.ReadState(filepath.Join(r.State, "guests", "c.g"))
	r.must(err)
	return state
}

// inMemory calls f with QEMU's memory, and the place of the guest's address 0 in it.
func (r *rig) inMemory(f func(pid int, addr uintptr) error) {
	r.t.Helper()
	var addr uintptr
	_, answer, _ := strings.Cut(r.human("gpa2hva 0"), " is ")
	_, err := fmt.Sscanf(answer, "0x%x", &addr)
	r.must(err)
	r.must(f(r.machine().PID, addr))
}

// transfer reads or writes the guest's memory through QEMU's page tables, as the guest would.
func (r *rig) transfer(call func(int, []unix.Iovec, []unix.RemoteIovec, uint) (int, error), data []byte, at int) {
	r.t.Helper()
	r.inMemory(func(pid int, addr uintptr) error {
		local := unix.Iovec{Base: &data[0], Len: uint64(len(data))}
		remote := unix.RemoteIovec{Base: addr + uintptr(at), Len: len(data)}
		n, err := call(pid, []unix.Iovec{local}, []unix.RemoteIovec{remote}, 0)
		if err == nil && n < len(data) {
			err = io.ErrShortWrite
		}
		return err
	})
}

// inFile is transfer where not even root may trace.
func (r *rig) inFile(call func(*os.File, []byte, int64) (int, error), data []byte) {
	r.t.Helper()
	f, err := os.OpenFile(r.machine().MemoryPath, os.O_RDWR, 0)
	r.must(err)
	_, err = call(f, data, dataAt)
	r.must(errors.Join(err, f.Close()))
}

// scribble fills data and the guest's memory from dataAt on with the same new bytes.
func (r *rig) scribble(data []byte) {
	r.t.Helper()
	rand.Read(data)
	if yama.Check() == nil {
		r.transfer(unix.ProcessVMWritev, data, dataAt)
	} else {
		r.inFile((*os.File).WriteAt, data)
	}
}

func (r *rig) wantMemory(want []byte) {
	r.t.Helper()
	got := make([]byte, len(want))
	if yama.Check() == nil {
		r.transfer(unix.ProcessVMReadv, got, dataAt)
	} else {
		r.inFile((*os.File).ReadAt, got)
	}
	if !bytes.Equal(got, want) {
		r.t.Error("the guest's memory is not that of the checkpoint")
	}
}

// human runs a command on QEMU's second monitor.
func (r *rig) human(line string) (answer string) {
	r.t.Helper()
	monitor, err := qmp.Dial(r.t.Context(), r.machine().WatchdogPath)
	r.must(err)
	err = monitor.Execute(r.t.Context(), "human-monitor-command", map[string]string{"command-line": line}, &answer)
	r.must(errors.Join(err, monitor.Close()))
	return answer
}

// onDisk runs a command of qemu-io(1) on the guest's disk, and returns all that QEMU has printed for it.
func (r *rig) onDisk(command string) string {
	r.t.Helper()
	_, device, _ := strings.Cut(r.human("info block"), "Attached to:")
	r.must(os.Truncate(r.machine().LogPath, 0))
	answer := r.human(fmt.Sprintf("qemu-io -d %s %q", strings.Fields(device)[0], command))
	log, err := os.ReadFile(r.machine().LogPath)
	r.must(err)
	return answer + string(log)
}

// checkpoint takes a checkpoint in mode auto.
func (r *rig) checkpoint() (image *api.NodeImage) {
	r.t.Helper()
	ctx := r.t.Context()
	r.epoch++
	round := &api.Round{Fence: r.fence, Cluster: "c", Epoch: r.epoch}
	_, err := r.node.PrepareRound(ctx, &api.PrepareRoundRequest{
		Round: round, Nodes: []string{"n1"}, PauseBudgetMs: uint64(budget.Milliseconds()),
		Mode: api.CaptureMode_CAPTURE_MODE_AUTO,
	})
	r.must(err)
	_, err = r.node.CutRound(ctx, &api.CutRoundRequest{Round: round})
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
	report := image.Reports[0]
	image.Guests[0].CapturedLive = report.Mode == "live"
	r.t.Logf("mode %s: paused for %d µs, %d new bytes, %d bytes of the disk read",
		report.Mode, report.PauseUs, image.NewUniqueBytes, report.DiskReadBytes)
	return image
}

// restore goes back to a checkpoint, and returns the way in which it did.
func (r *rig) restore(image *api.NodeImage, memory api.MemoryLoading) string {
	r.t.Helper()
	req := &api.CreateGuestsRequest{Images: image.Guests, Packs: image.Packs, InPlace: true, Memory: memory}
	check, err := r.node.CheckGuests(r.t.Context(), &api.CheckGuestsRequest{Create: r.complete(req, r.epoch+1)})
	for err == nil {
		_, err = check.Recv()
	}
	if !errors.Is(err, io.EOF) {
		r.t.Fatal(err)
	}
	return r.create(req).GetWay()
}

// warnings returns the lines of the present agent's log that a user would see.
func (r *rig) warnings() (lines []string) {
	log, err := os.ReadFile(r.State + ".log")
	r.must(err)
	for line := range strings.Lines(string(log)) {
		if !strings.Contains(line, "[INFO]") {
			lines = append(lines, line)
		}
	}
	return lines
}
