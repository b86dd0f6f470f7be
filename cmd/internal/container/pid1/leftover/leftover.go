// Package leftover removes what a run of a program has left in the kernel. Under Docker, that ends with the container's
// namespaces. A guest has none, because its logins go on.
//
// Logins may also add and remove things meanwhile, and a kernel may lack a facility. So nothing here is an error.
package leftover

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
)

// Remove empties the file systems in memory, and removes objects of System V IPC and connections without a process.
func Remove(mounts []plan.Mount) {
	empty("/dev/shm")
	empty("/dev/mqueue")
	for _, m := range mounts {
		if m.Type == plan.Tmpfs {
			empty(m.Target)
		}
	}
	removeIPC()
	abortOrphans(unix.AF_INET)
	abortOrphans(unix.AF_INET6)
}

// empty spares other mounts, and the files in which campaigns and jobs keep the state of their commands.
func empty(dir string) {
	var top unix.Stat_t
	if unix.Stat(dir, &top) != nil {
		return
	}
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		var st unix.Stat_t
		path, ours := filepath.Join(dir, e.Name()), strings.HasPrefix(e.Name(), "fermata-")
		if ours || unix.Lstat(path, &st) != nil || st.Dev != top.Dev {
			continue
		}
		if e.IsDir() {
			empty(path)
		}
		_ = os.Remove(path)
	}
}

func removeIPC() {
	for kind, control := range map[string]uintptr{"shm": unix.SYS_SHMCTL, "sem": unix.SYS_SEMCTL, "msg": unix.SYS_MSGCTL} {
		table, _ := os.ReadFile("/proc/sysvipc/" + kind)
		for line := range strings.Lines(string(table)) {
			var key, id int
			if _, err := fmt.Sscan(line, &key, &id); err == nil {
				_, _, _ = unix.Syscall(control, uintptr(id), 0, 0) // IPC_RMID is 0, in whichever place a call takes it
			}
		}
	}
}
