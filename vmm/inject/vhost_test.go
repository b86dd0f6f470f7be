package inject

import (
	"os"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestThreads_LeavesOutWorkersOfVhost(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	const path = "/proc/thread-self/comm"
	own, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"vhost-1234", string(own[:len(own)-1])} {
		if err := os.WriteFile(path, []byte(name), 0); err != nil {
			t.Fatal(err)
		}
		if got := isVhost(os.Getpid(), unix.Gettid()); got != (name == "vhost-1234") {
			t.Errorf("thread %s is a worker of vhost: %t", name, got)
		}
		tids, err := threads(os.Getpid())
		want := name != "vhost-1234" || unix.Gettid() == os.Getpid() // the main thread always comes first
		if err != nil || slices.Contains(tids, unix.Gettid()) != want {
			t.Errorf("threads %v, %v, while thread %d is called %s", tids, err, unix.Gettid(), name)
		}
	}
}
