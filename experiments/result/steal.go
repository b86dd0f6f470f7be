package result

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// Steal holds the steal time of each processor since boot. That is the time in which the processor
// had work, but the hypervisor below this machine ran something else (proc_stat(5)). On real hardware,
// it is zero.
type Steal []time.Duration

// statTick is the unit of the times in /proc/stat (USER_HZ).
const statTick = 10 * time.Millisecond

// ReadSteal returns the present steal times.
func ReadSteal() (Steal, error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return nil, fmt.Errorf("read steal time: %w", err)
	}
	return parseSteal(string(stat))
}

func parseSteal(stat string) (s Steal, err error) {
	const column = 8
	for line := range strings.Lines(stat) {
		if !strings.HasPrefix(line, "cpu") || strings.HasPrefix(line, "cpu ") {
			continue
		}
		fields := strings.Fields(line)
		if len(fields) <= column {
			return nil, errors.New("read steal time: /proc/stat has no such column")
		}
		ticks, err := strconv.ParseInt(fields[column], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("read steal time: %w", err)
		}
		s = append(s, time.Duration(ticks)*statTick)
	}
	return s, nil
}

// Since returns the most time that a single processor has lost since an earlier reading.
func (s Steal) Since(earlier Steal) (most time.Duration) {
	for i := range min(len(s), len(earlier)) {
		most = max(most, s[i]-earlier[i])
	}
	return most
}
