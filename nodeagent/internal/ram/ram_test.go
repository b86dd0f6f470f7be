package ram

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/imageio/object"
	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu"
)

const mib = 1 << 20

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// onOneTmpfs returns directories that do not exist yet.
func onOneTmpfs(t *testing.T) Dirs {
	dir, err := os.MkdirTemp("/dev/shm", "ram-test-")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	return FindDirs(dir+"/memory", dir+"/tier", false)
}

func TestAccount_CountsASharedFileOnceAndInFull(t *testing.T) {
	t.Chdir(t.TempDir())
	a, name := NewAccount(1000, Dirs{Memory: "."}, nil), SharedName(0, object.ID{})
	a.AddGuest(200)
	must(t, os.Mkdir("a", 0o700), os.Mkdir("b", 0o700), os.WriteFile("a/g.ram", make([]byte, 100), 0o600),
		os.WriteFile("a/"+name, nil, 0o600), os.Truncate("a/"+name, 100), os.Link("a/"+name, "b/"+name))
	free := []int64{a.Free()}
	for _, guest := range []string{"a", "b"} {
		must(t, os.RemoveAll(guest))
		a.AddGuest(-100)
		free = append(free, a.Free())
	}
	if fmt.Sprint(free) != "[700 800 1000]" {
		t.Errorf("free with two, one and no branches: %v", free)
	}
}

func TestAccount_PromisesTheRoomOfATmpfsOnce(t *testing.T) {
	dirs := onOneTmpfs(t)
	size := dirs.commonBytes()
	a := NewAccount(size, dirs, func() int64 { return size / 4 })
	a.AddGuest(size / 2)
	if free, room := a.Free(), a.TierRoom(); free != size/4 || room <= size/4 || room > size/2 {
		t.Errorf("of %d bytes, %d are free for guests, and the tier may have %d", size, free, room)
	}
	for _, apart := range []Dirs{FindDirs(dirs.Memory, dirs.tier, true), FindDirs(dirs.Memory, "/proc/tier", false)} {
		if a.dirs = apart; a.Free() != size/2 || a.TierRoom() != math.MaxInt64 {
			t.Errorf("%+v: guests and tier limit each other", apart)
		}
	}
}

func TestFindDirs_GuardsTheFilesOfEarlierGuestsAmongAnonymousOnes(t *testing.T) {
	for name, size := range map[string]int{"g.ram": 1, "g.ram1": 1, "anonymous.ram": 0} {
		dirs := onOneTmpfs(t)
		guest := filepath.Join(dirs.Memory, "c.g")
		must(t, os.MkdirAll(guest, 0o700), os.WriteFile(filepath.Join(guest, name), make([]byte, size), 0o600))
		if guarded := FindDirs(dirs.Memory, dirs.tier, true).commonBytes() > 0; guarded != (size > 0) {
			t.Errorf("%s is guarded against the tier: %t", name, guarded)
		}
	}
}

func TestFindDirs_GuardsADirectoryThatItCannotRead(t *testing.T) {
	dirs := onOneTmpfs(t)
	must(t, os.WriteFile(dirs.Memory, nil, 0o600)) // root can read every directory
	if FindDirs(dirs.Memory, dirs.tier, true).commonBytes() == 0 {
		t.Error("the tier may take the room of guests")
	}
}

func TestNode_LeavesRoomForTheTier(t *testing.T) {
	for _, c := range []struct {
		tier, common, guests int64
		overdraft            string // of 800 MiB for guests and 100 for the agent
	}{
		{0, 0, 800, "[]"},
		{500, 0, 400, "may take 1400 MiB, but this machine has 1100 MiB"},
		{100, 850, 720, "share a tmpfs of 850 MiB"},
		{100, 550, 450, "share a tmpfs of 550 MiB"},
	} {
		n := Node{total: 1100 * mib, available: 1000 * mib, tier: c.tier * mib, common: c.common * mib}
		if got := n.ForGuests(); got != c.guests*mib || n.Overdrafts(got, n.Beside(got)) != nil {
			t.Errorf("%+v: guests get %d MiB, with %v", c, got/mib, n.Overdrafts(got, n.Beside(got)))
		}
		if got := fmt.Sprint(n.Overdrafts(800*mib, 100*mib)); !strings.Contains(got, c.overdraft) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestHeld_IsWhatAnEarlierAgentHasLeft(t *testing.T) {
	dirs, machine := onOneTmpfs(t), t.TempDir()
	for _, dir := range []string{dirs.Memory, dirs.tier} {
		must(t, os.Mkdir(dir, 0o700), os.WriteFile(dir+"/f", make([]byte, 2*mib), 0o600), os.Truncate(dir+"/f", 8*mib))
	}
	self, err := process.Identify(os.Getpid())
	must(t, err)
	state, err := json.Marshal(qemu.State{
		PID: self.PID, Started: self.Started, BootID: self.BootID,
		AnonymousMemory: []vmm.Memory{{}}, Config: qemu.Config{MemoryBytes: 4096},
	})
	must(t, err, os.WriteFile(machine+"/state.json", state, 0o600))
	if files, own := dirs.held(), heldBy(filepath.Dir(machine)); files != 4*mib || own != 4096 {
		t.Errorf("%d bytes in files, %d in processes", files, own)
	}
}

func TestDirs_FollowATierThatIsMountedLater(t *testing.T) {
	dirs := onOneTmpfs(t)
	must(t, os.Symlink("/proc", dirs.tier))
	if size := dirs.commonBytes(); size != 0 {
		t.Errorf("guests and tier still share %d bytes", size)
	}
}
