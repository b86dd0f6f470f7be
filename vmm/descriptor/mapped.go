package descriptor

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"fermata/imageio/extent"
)

// mappedData is Data for the file that a process maps at addr, and empty if it maps none. proc is its directory in
// /proc. If the file is out of reach, all counts as data.
func mappedData(proc string, addr, size int64) (extent.Set, error) {
	maps, err := os.ReadFile(proc + "/maps") // proc_pid_maps(5)
	for line := range strings.Lines(string(maps)) {
		var begin, end, offset int64
		var inode uint64
		var mode, device string
		_, err := fmt.Sscanf(line, "%x-%x %s %x %s %d", &begin, &end, &mode, &offset, &device, &inode)
		if err != nil || addr < begin || addr >= end || inode == 0 {
			continue
		}
		all := extent.Of(extent.Extent{Len: size}.RoundOut(pageBytes))
		if addr+size > end {
			return all, nil
		}
		path, from := fmt.Sprintf("%s/map_files/%x-%x", proc, begin, end), offset+addr-begin
		// Following that link takes privileges (proc_pid_map_files(5)). What a file has lost is no hole.
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() < from+size {
			return all, nil
		}
		file, err := os.Open(path)
		if err != nil {
			return all, nil
		}
		data, err := Data(file, from, size)
		return data, errors.Join(err, file.Close())
	}
	return extent.Set{}, err
}
