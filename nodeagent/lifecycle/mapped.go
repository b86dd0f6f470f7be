package lifecycle

import (
	"fmt"
	"os"
	"strings"
)

// mapped reports whether the user namespace of this process has a user or a group. table is uid_map or gid_map.
// unshare -Ur maps only root (user_namespaces(7)).
func mapped(table string, id uint32) bool {
	ranges, err := os.ReadFile("/proc/self/" + table)
	return err != nil || inRanges(string(ranges), id) // a kernel without such namespaces has no tables
}

func inRanges(ranges string, id uint32) bool {
	for line := range strings.Lines(ranges) {
		var first, outside, count uint64
		_, err := fmt.Sscan(line, &first, &outside, &count)
		if err == nil && uint64(id) >= first && uint64(id) < first+count {
			return true
		}
	}
	return false
}
