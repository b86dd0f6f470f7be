package inject

import (
	"bytes"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// code holds the addresses of the machine code that we use in the process.
type code struct {
	call      uint64 // a "syscall" instruction, followed by "ret" if sigreturn is not 0
	sigreturn uint64 // code that calls rt_sigreturn(2); 0 if there is none or we must not use it
	writable  []span // writable mappings, which may contain stacks
}

// holds reports whether a single writable mapping contains the range.
func (c code) holds(begin, end uint64) bool {
	return begin < end && slices.ContainsFunc(c.writable, func(s span) bool { return s.begin <= begin && end <= s.end })
}

// Byte sequences of x86-64.
var (
	syscallCode    = []byte{0x0f, 0x05}
	syscallRetCode = []byte{0x0f, 0x05, 0xc3}
	// The function that C libraries, and Go's runtime, pass to the kernel as sa_restorer
	// (sigaction(2)): "mov $15, %rax" or "mov $15, %eax", then "syscall".
	sigreturnCodes = [][]byte{
		{0x48, 0xc7, 0xc0, 15, 0, 0, 0, 0x0f, 0x05},
		{0xb8, 15, 0, 0, 0, 0x0f, 0x05},
	}
)

const (
	// maxVDSO is the maximum size of a vDSO, bytes. Real ones have two pages.
	maxVDSO = 1 << 20

	maxCode  = 256 << 20 // how much of a process's code we search at most, bytes
	codeRead = 64 << 10  // how much of it we read at a time, bytes; glibc has all in its first 100 KiB
)

// findCode finds the code that we need in a running process. The vDSO (vdso(7)) always
// contains a system call instruction, because its functions fall back to the kernel. findCode
// looks for the rest in the C library first, and then in all executable mappings.
func findCode(pid int) (code, error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	switch {
	case errors.Is(err, os.ErrNotExist), errors.Is(err, unix.ESRCH):
		return code{}, ErrGone
	case err != nil:
		return code{}, err
	case len(maps) == 0:
		return code{}, ErrGone // a zombie has no memory
	}
	c, err := searchCode(pid, maps)
	if err != nil && !errors.Is(err, ErrForbidden) && ends(pid) {
		return code{}, ErrGone // a dying process loses its memory first, which caused the error
	}
	return c, err
}

func searchCode(pid int, maps []byte) (c code, err error) {
	mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", pid))
	if errors.Is(err, os.ErrPermission) {
		return c, forbidden(pid)
	}
	if err != nil {
		return c, err
	}
	defer mem.Close()
	var vdso span
	var libraries, others []span
	for line := range strings.Lines(string(maps)) {
		s, name, err := parseSpan(line)
		switch {
		case err != nil:
			return c, fmt.Errorf("%w: cannot parse its mapping %.80q", ErrUnsupported, line)
		case name == "[vdso]":
			vdso = s
		case s.writable:
			c.writable = append(c.writable, s)
		case !s.code:
		case strings.Contains(name, "/libc.so"), strings.Contains(name, "/libc-"): // not libcap, libcrypto and so on
			libraries = append(libraries, s)
		default:
			others = append(others, s)
		}
	}
	if vdso.end-vdso.begin > maxVDSO || vdso.end == vdso.begin {
		return c, fmt.Errorf("%w: it has no vDSO", ErrUnsupported)
	}
	plain := make([]uint64, 1)
	if err := find(mem, vdso, plain, syscallCode); err != nil {
		return c, err
	}
	if plain[0] == 0 {
		return c, fmt.Errorf("%w: no system call instruction in its vDSO", ErrUnsupported)
	}
	if shadowStack(pid) || smallStacks(pid) {
		return code{call: plain[0]}, nil
	}
	left := uint64(maxCode)
	at := make([]uint64, 3)
	for _, s := range append(libraries, others...) {
		if s.end-s.begin > left {
			break
		}
		left -= s.end - s.begin
		for _, part := range []span{{begin: s.begin, end: min(s.end, s.begin+2*codeRead)}, s} {
			if err := find(mem, part, at, syscallRetCode, sigreturnCodes[0], sigreturnCodes[1]); err != nil {
				return c, err
			}
			c.call, c.sigreturn = at[0], max(at[1], at[2])
			if c.call != 0 && c.sigreturn != 0 {
				return c, nil
			}
		}
	}
	return code{call: plain[0]}, nil
}

// smallStacks reports whether this is a Go program. Its goroutines have small stacks next
// to other data, which a frame below the stack pointer could overwrite.
func smallStacks(pid int) bool {
	f, err := elf.Open(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return true // unknown, so be careful
	}
	defer f.Close()
	return f.Section(".note.go.buildid") != nil || f.Section(".gopclntab") != nil
}

// shadowStack reports whether the process uses a shadow stack for return addresses
// (Documentation/arch/x86/shstk.rst). Our return to an address that is not on it would
// kill the process.
func shadowStack(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return false
	}
	for line := range strings.Lines(string(b)) {
		if features, ok := strings.CutPrefix(line, "x86_Thread_features:"); ok {
			return strings.Contains(features, "shstk")
		}
	}
	return false
}

// span is a mapping in a process's address space.
type span struct {
	begin, end uint64
	code       bool // readable and executable
	writable   bool // readable and writable
}

// parseSpan parses a line of /proc/PID/maps (proc_pid_maps(5)).
func parseSpan(line string) (s span, name string, err error) {
	// QEMU has hundreds of mappings, for which fmt.Sscanf takes milliseconds.
	begin, rest, _ := strings.Cut(line, "-")
	end, rest, _ := strings.Cut(rest, " ")
	mode, _, _ := strings.Cut(rest, " ")
	if s.begin, err = strconv.ParseUint(begin, 16, 64); err != nil {
		return s, "", err
	}
	if s.end, err = strconv.ParseUint(end, 16, 64); err != nil {
		return s, "", err
	}
	if s.end < s.begin || len(mode) < 3 {
		return s, "", errors.New("malformed mapping")
	}
	s.code = mode[0] == 'r' && mode[2] == 'x'
	s.writable = mode[0] == 'r' && mode[1] == 'w'
	if f := strings.Fields(line); len(f) > 5 {
		name = strings.Join(f[5:], " ") // a path may have spaces
	}
	return s, name, nil
}

// find searches s for the byte sequences in what. For each of them, it stores the address
// of the first occurrence in the same element of at, unless that is already set.
func find(mem io.ReaderAt, s span, at []uint64, what ...[]byte) error {
	const overlap = 16 // at least the length of the longest sequence
	b := make([]byte, min(s.end-s.begin, codeRead+overlap))
	for from := s.begin; from < s.end; from += codeRead {
		n := min(s.end-from, uint64(len(b)))
		if _, err := mem.ReadAt(b[:n], int64(from)); err != nil {
			return fmt.Errorf("read code at %#x: %w", from, err)
		}
		for i, w := range what {
			if at[i] != 0 {
				continue
			}
			if found := bytes.Index(b[:n], w); found >= 0 {
				at[i] = from + uint64(found)
			}
		}
	}
	return nil
}
