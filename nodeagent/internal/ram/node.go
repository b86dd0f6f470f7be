package ram

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/vmm/process"
	"fermata/vmm/qemu"
)

// Node is the memory that a node has to divide, in bytes.
type Node struct {
	total     int64
	available int64 // if it had neither guests nor a tier
	tier      int64 // 0 unless the tier is in memory
	common    int64 // see Dirs.commonBytes
}

// Measure looks at this machine. machines is the parent of the guests' runtime directories, and tier the size of the
// tier. What guests and tier have kept from an earlier agent is theirs already, and counts as available.
func Measure(dirs Dirs, machines string, tier int64) (Node, error) {
	total, totalErr := procBytes("/proc/meminfo", "MemTotal")
	available, err := procBytes("/proc/meminfo", "MemAvailable")
	if err := errors.Join(totalErr, err); err != nil {
		return Node{}, fmt.Errorf("read memory size: %w", err)
	}
	n := Node{total: total, available: min(total, available+dirs.held()+heldBy(machines)), common: dirs.commonBytes()}
	if dirs.tier != "" {
		n.tier = tier
	}
	return n, nil
}

// ForGuests returns the default of memory_mib.
func (n Node) ForGuests() int64 {
	guests := n.Beside(0) / 10 * 8
	if n.common > n.tier { // else nothing would be left, and the tier has to do with what Account leaves it
		guests = min(guests, n.common-n.tier)
	}
	return guests
}

// Beside returns what the tier and this much memory for guests leave.
func (n Node) Beside(guests int64) int64 { return max(n.available-n.tier-guests, 0) }

// Overdrafts returns why the node cannot give guests, agent and tier their full sizes at once.
func (n Node) Overdrafts(guests, agent int64) (problems []error) {
	if sum := guests + agent + n.tier; sum > n.total {
		problems = append(problems, fault.WithHint(fmt.Errorf(
			"guests (%d MiB), agent (%d MiB) and tier (%d MiB) may take %d MiB, but this machine has %d MiB",
			guests>>20, agent>>20, n.tier>>20, sum>>20, n.total>>20),
			"lower memory_mib, agent_mib or tier.size_mib, or else the kernel may kill guests"))
	}
	if guests == 0 {
		problems = append(problems, fault.WithHint(errors.New("the tier leaves no memory for guests"), "lower tier.size_mib"))
	}
	if n.common > 0 && guests+n.tier > n.common {
		problems = append(problems, fault.WithHint(fmt.Errorf(
			"guests (%d MiB) and tier (%d MiB) share a tmpfs of %d MiB, so each gets only what the other leaves",
			guests>>20, n.tier>>20, n.common>>20),
			"give tier.dir a tmpfs of its own, or enlarge this one with mount -o remount,size=…"))
	}
	return problems
}

// held returns the memory that the files take at present. What cannot be read only makes the defaults smaller.
func (d Dirs) held() (sum int64) {
	for _, dir := range []string{d.Memory, d.tier} {
		if _, is := tmpfsOf(dir); is {
			n, _ := sumFiles(dir, func(_ string, st *unix.Stat_t) int64 { return st.Blocks * 512 }) // inode(7)
			sum += n
		}
		if strings.HasPrefix(d.tier, filepath.Clean(dir)+"/") {
			break
		}
	}
	return sum
}

// heldBy is held for the memory of guests that is in no file.
func heldBy(machines string) (sum int64) {
	dirs, _ := os.ReadDir(machines)
	for _, dir := range dirs {
		s, err := qemu.ReadState(filepath.Join(machines, dir.Name()))
		if err != nil || len(s.AnonymousMemory) == 0 {
			continue
		}
		if now, err := process.Identify(s.PID); err == nil && now == s.Process() {
			n, _ := procBytes(fmt.Sprintf("/proc/%d/status", s.PID), "RssAnon")
			sum += min(n, int64(s.Config.MemoryBytes))
		}
	}
	return sum
}

// procBytes returns a size from a file like /proc/meminfo (proc_meminfo(5)).
func procBytes(path, field string) (int64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		var kib int64
		if n, _ := fmt.Sscanf(line, field+": %d kB", &kib); n == 1 {
			return kib << 10, nil
		}
	}
	return 0, fmt.Errorf("no %s in %s", field, path)
}
