package process

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

// Explain returns the error of a program that could not be run under a name. Linux says "no such file" also if only the
// interpreter is missing (execve(2)).
func Explain(name, path string, err error) error {
	if _, missing := os.Stat(path); missing != nil || !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("run %s: %w", name, err)
	}
	cause := "the image lacks its interpreter or dynamic linker"
	if f, err := os.Open(path); err == nil {
		line, _ := bufio.NewReader(f).ReadSlice('\n') // after an error, it has no such end
		if first := string(line); strings.HasPrefix(first, "#!") && strings.HasSuffix(first, "\r\n") {
			cause = "its lines end with CR LF, so the name of its interpreter ends with a CR; convert it with dos2unix"
		}
		_ = f.Close() // only read
	}
	return fmt.Errorf("run %s: %w: %s", name, err, cause)
}
