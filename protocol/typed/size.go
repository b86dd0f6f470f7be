package typed

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// Units of sizes, in bytes.
const (
	Byte int64 = 1 << (10 * iota)
	KiB
	MiB
	GiB
	TiB
)

// prefixes lists the first letters of the units above Byte.
const prefixes = "KMGTP"

var sizeForm = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?|\.[0-9]+) ?(?:([KMGTP])(|I|IB|B)|B|BYTES?)$`)

// Size reads a size and returns it as a number of units. A number alone counts units, too.
//
// G, Gi and GiB all mean 2^30 bytes, as in QEMU and Slurm. GB is ambiguous: it means that in Slurm,
// but 10^9 bytes in libvirt and coreutils.
func Size(s string, unit int64) (int64, error) {
	if n, err := Int(s); err == nil && n >= 0 && n <= (1<<63-1)/unit {
		return n, nil
	}
	m := sizeForm.FindStringSubmatch(strings.ToUpper(squeeze(s)))
	if m == nil {
		return 0, fmt.Errorf("%s is not a size (such as 160MiB, 1.5GiB or a whole number of %s)", quote(s), unitName(unit))
	}
	factor := Byte
	if m[2] != "" {
		factor = KiB << (10 * strings.Index(prefixes, m[2]))
	}
	switch bytes := times(m[1], factor); {
	case m[3] == "B":
		return 0, ambiguous(s, "%sB may count in steps of 1000 or of 1024, so write %s%siB", m[2], m[1], m[2])
	case bytes.IsInt() && !bytes.Num().IsInt64():
		return 0, fmt.Errorf("%s is too large", quote(s))
	case !bytes.IsInt() || bytes.Num().Int64()%unit != 0:
		return 0, fmt.Errorf("%s is not a whole number of %s", quote(s), unitName(unit))
	default:
		return bytes.Num().Int64() / unit, nil
	}
}

// Rate is Size for an amount per second, which may end in /s.
func Rate(s string, unit int64) (int64, error) {
	return Size(strings.TrimSuffix(strings.TrimFunc(s, blank), "/s"), unit)
}

func unitName(unit int64) string {
	for i, prefix := range prefixes {
		if unit == KiB<<(10*i) {
			return string(prefix) + "iB"
		}
	}
	if unit == Byte {
		return "bytes"
	}
	return "times " + strconv.FormatInt(unit, 10) + " bytes"
}
