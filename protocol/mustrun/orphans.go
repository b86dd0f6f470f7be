package mustrun

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// ownerEnv is the environment variable by which a process knows the test that has started it,
// directly or through others.
const ownerEnv = "FERMATA_TEST_OWNER"

// killOrphans is the script of a watcher. Its standard input is a pipe that ends with the test
// process. Then it kills all processes with the entry $1 in their environment. It ends only when it has found none
// several times in a row, because the environment of a process reads as empty during execve(2).
const killOrphans = `
read -r _
quiet=0
while [ $((quiet += 1)) -le 10 ]; do
	if orphans=$(grep -lzxF "$1" /proc/[0-9]*/environ | cut -d / -f 3 | grep .); then
		kill -KILL $orphans
		quiet=0
	fi
	sleep 0.1
done
`

// ownProcesses makes all processes that the test process starts from now on end with it, even if it
// is killed.
var ownProcesses = sync.OnceValue(func() error {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return fmt.Errorf("pipe2: %w", err)
	}
	input := os.NewFile(uintptr(pipe[0]), "pipe") // the other end stays open as long as this process lives
	defer input.Close()
	owner := rand.Text()
	watcher := exec.Command("/bin/sh", "-c", killOrphans, "sh", ownerEnv+"="+owner)
	watcher.Dir, watcher.Stdin = "/", input
	watcher.Env = []string{"PATH=/usr/bin:/bin"} // without the owner of this process, which may be a test too
	watcher.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := watcher.Start(); err != nil {
		return fmt.Errorf("start the watcher of this test: %w", err)
	}
	return os.Setenv(ownerEnv, owner)
})
