package spec

import (
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/typed"
)

// wordForm matches names inside a cluster. They are DNS labels, because they become host
// names.
var wordForm = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// nodeForm matches the names of nodes, as in their certificates.
var nodeForm = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)

// word reads a name inside a cluster.
func (p place) word() string {
	s, ok := p.text()
	if ok && !wordForm.MatchString(s) {
		p.problem("%s is not a name (1 to 63 of a-z, 0-9 and -, no - at the ends)", clip(s))
	}
	return s
}

func (p place) nodeName() string {
	s, ok := p.text()
	if ok && !nodeForm.MatchString(s) {
		p.problem("%s is not the name of a node", clip(s))
	}
	return s
}

// oneOf reads a value that must be one of words.
func (p place) oneOf(words ...string) string {
	s, ok := p.text()
	if i := slices.IndexFunc(words, func(w string) bool { return strings.EqualFold(w, s) }); i >= 0 {
		return words[i]
	}
	if ok {
		p.problem("%s is not one of %s", clip(s), strings.Join(words, ", "))
	}
	return s
}

// checkLine checks s, the value of p or the result of its variables. It records any problem
// and reports whether s is valid.
func (p place) checkLine(what, s string, limit int) bool {
	switch {
	case len(s) > limit:
		p.problem("%s has %d bytes, at most %d are allowed", what, len(s), limit)
	case strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f }):
		p.problem("%s has a control character: %s", what, clip(s))
	default:
		return true
	}
	return false
}

func (p place) boolean() bool {
	s, ok := p.text()
	if !ok {
		return false
	}
	b, err := typed.Bool(s)
	if err != nil {
		p.problem("%v", err)
	}
	return b
}

// number reads a decimal number from low to high.
func (p place) number(low, high uint32) uint32 {
	s, ok := p.text()
	if !ok {
		return 0
	}
	n, err := typed.Int(s)
	if err != nil || n < int64(low) || n > int64(high) {
		p.problem("%s is not a number from %d to %d", clip(s), low, high)
		return 0
	}
	return uint32(n)
}

var sizeUnits = map[string]uint64{"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}

// size reads a size in bytes, and also returns it as it was written.
func (p place) size() (written string, bytes uint64, ok bool) {
	if written, ok = p.text(); !ok {
		return "", 0, false
	}
	n, err := typed.Size(written, typed.Byte)
	if err != nil {
		p.problem("%v", err)
	}
	return written, uint64(n), err == nil
}

// formatSize formats n in the largest unit that divides it.
func formatSize(n uint64) string {
	for _, unit := range []string{"TiB", "GiB", "MiB", "KiB"} {
		if n != 0 && n%sizeUnits[unit] == 0 {
			return strconv.FormatUint(n/sizeUnits[unit], 10) + unit
		}
	}
	return strconv.FormatUint(n, 10)
}

// memory reads the memory size of a guest.
func (p place) memory() uint64 {
	s, n, ok := p.size()
	_, notNumber := typed.Int(s)
	switch {
	case !ok:
	case n < minMemory && n > 0 && notNumber == nil:
		p.problem("%s counts bytes; add a unit, as in %[2]dMiB or %[2]dGiB", clip(s), n)
	case n < minMemory || n > maxMemory:
		p.problem("%s is not between %s and %s", clip(s), formatSize(minMemory), formatSize(maxMemory))
	case n%memoryStep != 0:
		p.problem("%s is not a multiple of %s", clip(s), formatSize(memoryStep))
	default:
		return n
	}
	return 0
}

// pageBytes is the size of a memory page.
const pageBytes = 4096

// pages reads a size that is a positive number of whole pages.
func (p place) pages() (uint64, bool) {
	s, n, ok := p.size()
	if !ok {
		return 0, false
	}
	if n == 0 || n%pageBytes != 0 || n > maxMemory {
		p.problem("%s is not a size in whole pages of %s (such as 64MiB)", clip(s), formatSize(pageBytes))
		return 0, false
	}
	return n, true
}

// sizeBetween reads a size of least to most bytes that is a multiple of step.
func (p place) sizeBetween(least, most, step uint64) uint64 {
	s, n, ok := p.size()
	if !ok {
		return 0
	}
	if n < least || n > most || n%step != 0 {
		p.problem("%s is not a size between %s and %s, in steps of %s (such as 20GiB)", clip(s), formatSize(least), formatSize(most), formatSize(step))
		return 0
	}
	return n
}

// address reads the address of a page, in hexadecimal or as a size.
func (p place) address() (uint64, bool) {
	s, ok := p.text()
	if !ok {
		return 0, false
	}
	n, err := typed.Size(s, typed.Byte)
	if err != nil || n%pageBytes != 0 || n > maxAddress {
		p.problem("%s is not the address of a page (such as 0x20000000 or 512MiB)", clip(s))
		return 0, false
	}
	return uint64(n), true
}

func (p place) duration(low, high time.Duration) time.Duration {
	s, ok := p.text()
	if !ok {
		return 0
	}
	d, err := typed.Duration(s)
	switch {
	case err != nil:
		p.problem("%v", err)
	case d < low || d > high:
		p.problem("%s is not between %s and %s", clip(s), low, high)
	default:
		return d
	}
	return 0
}

// mac reads the address of a network card and returns its canonical form.
func (p place) mac() string {
	s, ok := p.text()
	if !ok {
		return ""
	}
	hw, err := net.ParseMAC(s)
	switch {
	case err != nil || len(hw) != 6:
		p.problem("%s is not a MAC address (such as 52:54:00:00:00:01)", clip(s))
	case hw[0]&1 != 0:
		p.problem("%s is a multicast address; use a unicast address", clip(s))
	case hw.String() == "00:00:00:00:00:00":
		p.problem("%s is not a usable address", clip(s))
	default:
		return hw.String()
	}
	return ""
}
