package consolelog_test

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs/mounttest"
	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/internal/consolelog"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

const limit = 4 << 20

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newLog returns a log on a small file system, opened as for QEMU. mkfs is empty for a tmpfs.
func newLog(t *testing.T, mkfs string) *os.File {
	t.Helper()
	dir := t.TempDir() + "/disk"
	mounttest.Mount(t, "tmpfs", dir, "size=16m")
	if mkfs != "" {
		mustrun.Need(t, mustrun.Loop)
		script := `truncate -s 32M "$0.img" && ` + mkfs + ` -q "$0.img" && mount -o loop "$0.img" "$0"`
		if said, err := exec.CommandContext(t.Context(), "sh", "-c", script, dir).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, said)
		}
		t.Cleanup(func() { must(t, mounttest.Unmount(dir)) })
	}
	log, err := os.OpenFile(dir+"/log", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	must(t, err)
	t.Cleanup(func() { must(t, log.Close()) })
	must(t, consolelog.Begin(log.Name(), limit))
	return log
}

// fill takes all free space, until free is called.
func fill(t *testing.T, log *os.File) (free func()) {
	t.Helper()
	f, err := os.Create(log.Name() + ".fill")
	must(t, err)
	defer f.Close()
	for _, piece := range []int{1 << 20, 1 << 10} {
		for err = nil; err == nil; {
			_, err = f.Write(make([]byte, piece))
		}
	}
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	return func() { must(t, os.Truncate(f.Name(), 0)) }
}

// marked is one look of the agent.
func marked(t *testing.T, log *os.File) bool {
	t.Helper()
	if err := consolelog.Guard(log.Name(), limit); fault.ClassOf(err) != fault.NoSpace {
		must(t, err)
	}
	must(t, dataplane.Trim(log.Name(), limit))
	incomplete, err := consolelog.Incomplete(log)
	must(t, err)
	return incomplete
}

func TestGuard_MarksALogBeforeAWriteFails(t *testing.T) {
	second := bytes.Repeat([]byte("0123456789"), 30_000)
	for name, mkfs := range map[string]string{
		"tmpfs": "", "ext4": "mkfs.ext4", "ext3 without a reserve": "mkfs.ext3",
	} {
		t.Run(name, func(t *testing.T) {
			log := newLog(t, mkfs)
			for _, before := range []int{0, 20} { // the second log is trimmed
				for range before {
					if _, err := log.Write(second); err != nil || marked(t, log) {
						t.Fatalf("the log is marked, or cannot grow, although there is space: %v", err)
					}
				}
				free, seconds := fill(t, log), 0
				for ; !marked(t, log); seconds++ {
					_, err := log.Write(second)
					must(t, err)
				}
				if seconds < 2 && !strings.Contains(name, "without") {
					t.Errorf("the reserve has lasted for %d writes", seconds)
				}
				if free(); !marked(t, log) {
					t.Error("free space has removed the mark")
				}
				if must(t, consolelog.Begin(log.Name(), limit)); marked(t, log) {
					t.Error("a new log is marked")
				}
			}
		})
	}
}

func TestGuard_TakesNoBlocksOfAnotherFileSystemForAReserve(t *testing.T) {
	disk, merged := t.TempDir()+"/disk", t.TempDir()+"/merged"
	mounttest.Mount(t, "tmpfs", disk, "size=16m")
	for _, name := range []string{"/lower", "/upper", "/work"} {
		must(t, os.Mkdir(disk+name, 0o700))
	}
	mounttest.Mount(t, "overlay", merged, "lowerdir="+disk+"/lower,upperdir="+disk+"/upper,workdir="+disk+"/work")
	log, err := os.Create(merged + "/log")
	must(t, err)
	defer log.Close()
	must(t, unix.Fallocate(int(log.Fd()), unix.FALLOC_FL_KEEP_SIZE, 2*limit, limit)) // blocks that take no output
	if fill(t, log); !marked(t, log) {
		t.Error("the log is not marked, although its next write would fail")
	}
}

func TestBegin_MarksALogThatGetsNoReserve(t *testing.T) {
	log := newLog(t, "")
	must(t, log.Truncate(0))
	free := fill(t, log)
	must(t, consolelog.Begin(log.Name(), limit))
	if free(); !marked(t, log) {
		t.Error("the log is not marked")
	}
}

func TestWatch_AnnouncesAWrite(t *testing.T) {
	path := t.TempDir() + "/log"
	must(t, os.WriteFile(path, nil, 0o600))
	written := consolelog.Watch(t.Context(), path)
	must(t, os.WriteFile(path, []byte("x"), 0o600))
	select {
	case <-written:
	case <-time.After(time.Minute):
		t.Error("nothing was announced")
	}
}
