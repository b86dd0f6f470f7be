package ordinary

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
)

// outcome is what a user can have on a site.
type outcome struct {
	live, liveDisks bool
	warning         string // the only one
}

func TestAgent_CopiesInThePauseAndStoresOnlyChanges(t *testing.T) {
	// The guest exceeds the room for copies, and each of the limits would end it or its agent.
	limits := map[int]uint64{
		unix.RLIMIT_NOFILE: 32, unix.RLIMIT_FSIZE: 1 << 20, unix.RLIMIT_MEMLOCK: 0, unix.RLIMIT_AS: 3 << 30,
	}
	r := newRig(t, site{User: user, CaptureBytes: 4 << 20, Limits: limits})
	r.guest.MemoryBytes = 4 << 30
	want := outcome{liveDisks: true, warning: "you may not use userfaultfd"}
	if all, _ := os.ReadFile("/proc/sys/vm/unprivileged_userfaultfd"); string(all) == "1\n" { // TestLong_Yama has 0
		want = outcome{live: true, liveDisks: true}
	}
	r.live(want)
}

func TestAgent_CapturesLiveWithOnlyTheDevice(t *testing.T) {
	newRig(t, site{User: user, Device: true, Umask: 0o077}).live(outcome{live: true, liveDisks: true})
}

// live takes a guest through checkpoints, its user's logout, a rollback, and a restart on another agent.
func (r *rig) live(want outcome) {
	const changed, slack = 1 << 20, 3 << 20 // the program writes 1 MiB, and the first state of devices has ROMs
	t, data := r.t, make([]byte, 12<<20)
	next := func(when string) *api.NodeImage {
		t.Helper()
		r.scribble(data[:changed])
		r.onDisk("write -P 2 0 64k")
		image := r.checkpoint()
		report := image.Reports[0]
		if (report.Mode == "live") != want.live || image.NewUniqueBytes < changed || image.NewUniqueBytes > changed+slack {
			t.Errorf("%s: mode %s (%s), %d new bytes", when, report.Mode, report.ModeReason, image.NewUniqueBytes)
		}
		if want.liveDisks && (report.DiskReadBytes == 0 || report.DiskReadBytes > 2<<20) {
			t.Errorf("%s: %d bytes of the disk were read (%s)", when, report.DiskReadBytes, report.DisksReason)
		}
		return image
	}
	r.addDisk()
	r.create(&api.CreateGuestsRequest{})
	r.scribble(data)
	r.onDisk("write -P 1 0 8M")
	if first := r.checkpoint(); first.NewUniqueBytes < uint64(len(data)) {
		t.Errorf("the first checkpoint has %d new bytes", first.NewUniqueBytes)
	}
	var st unix.Stat_t
	if r.must(unix.Stat(r.machine().MemoryPath, &st)); st.Blocks*512 > int64(2*len(data)) {
		t.Errorf("the guest's memory takes %d bytes after a checkpoint", st.Blocks*512)
	}
	r.wantPrivate()
	r.wantLocked()

	if r.User != 0 {
		r.logOut()
	}
	image := next("after a logout")
	r.scribble(make([]byte, len(data)))
	r.onDisk("write -P 3 0 8M")
	if way := r.restore(image, api.MemoryLoading_MEMORY_LOADING_AUTO); (way == api.WayInPlace) != want.live {
		t.Errorf("the rollback was %s", way)
	}
	r.wantMemory(data)
	r.wantWarning(want.warning)
	r.wantLocked()

	r.end(syscall.SIGKILL)
	r.start()
	loading := api.MemoryLoading_MEMORY_LOADING_AUTO
	if want.live {
		loading = api.MemoryLoading_MEMORY_LOADING_LAZY
	}
	r.restore(image, loading)
	r.wantMemory(data)
	for _, read := range []string{"read -P 2 0 64k", "read -P 1 64k 8128k"} {
		if said := r.onDisk(read); !strings.Contains(said, "read ") || strings.Contains(said, "failed") {
			t.Errorf("%s: %q", read, said)
		}
	}
	next("after a restart")
	r.wantWarning(want.warning)
}

// logOut removes the user's files from /dev/shm as logind does, and checks that nobody else can take their place.
func (r *rig) logOut() {
	r.t.Helper()
	top := filepath.Dir(r.Memory)
	r.must(errors.Join(os.RemoveAll(top), os.Mkdir(top, 0o777), os.Chmod(top, 0o777)))
	check, err := r.node.CheckGuests(r.t.Context(), &api.CheckGuestsRequest{
		Create: r.complete(&api.CreateGuestsRequest{}, r.epoch+1),
	})
	r.must(err)
	if _, err := check.Recv(); !strings.Contains(fmt.Sprint(err), "another user has taken its name") {
		r.t.Errorf("with another user's directory for memory: %v", err)
	}
	r.must(os.Remove(top))
}

// wantLocked checks that the user's next job would not take the directory with the guest's memory for a leftover.
func (r *rig) wantLocked() {
	r.t.Helper()
	top, err := os.Open(filepath.Dir(r.Memory))
	r.must(err)
	if unix.Flock(int(top.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil && r.User != 0 {
		r.t.Errorf("%s has no lock", top.Name())
	}
	r.must(top.Close())
}

func (r *rig) wantWarning(text string) {
	r.t.Helper()
	if got := r.warnings(); len(got) != min(len(text), 1) || !strings.Contains(fmt.Sprint(got), text) {
		r.t.Errorf("the agent has warned of %q, want only %q", got, text)
	}
}

// wantPrivate checks that other users cannot enter, nor the group change, the directories that the agent has made.
func (r *rig) wantPrivate() {
	r.t.Helper()
	for _, dir := range []string{r.State, r.Memory, filepath.Join(r.Dir, "repository")} {
		if info, err := os.Stat(dir); err != nil || info.Mode()&0o027 != 0 {
			r.t.Errorf("%s: %v, %v", dir, info.Mode(), err)
		}
	}
}
