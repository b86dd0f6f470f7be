package text

import (
	"fmt"
	"math"
	"strconv"
)

// Bytes formats a size for people, such as 1.5 GiB.
func Bytes[T int64 | uint64](n T) string {
	units := []string{"KiB", "MiB", "GiB", "TiB", "PiB", "EiB"}
	if n < 1024 {
		return strconv.FormatUint(uint64(n), 10) + " B"
	}
	v, i := float64(n)/1024, 0
	// 1023.95 and above would be rounded to 1024.0, so use the next unit.
	for v >= 1023.95 && i < len(units)-1 {
		v /= 1024
		i++
	}
	if v == math.Trunc(v) {
		return fmt.Sprintf("%.0f %s", v, units[i])
	}
	return fmt.Sprintf("%.1f %s", v, units[i])
}
