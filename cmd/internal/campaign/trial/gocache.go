package trial

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
)

// withoutGoCache returns the variable that keeps "go test" from repeating the result of an earlier trial. The user's
// own flags follow any further ones, and so have the last word.
func withoutGoCache(further ...string) string {
	flags := append(further, cmp.Or(os.Getenv("GOFLAGS"), storedGoFlags()))
	return strings.TrimSpace("GOFLAGS=-count=1 " + strings.Join(flags, " "))
}

// storedGoFlags returns those of "go env -w", which the variable would hide.
func storedGoFlags() string {
	path := os.Getenv("GOENV")
	if dir, err := os.UserConfigDir(); path == "" && err == nil {
		path = filepath.Join(dir, "go", "env")
	}
	settings, _ := os.ReadFile(path) // Go does without it, too
	for line := range strings.Lines(string(settings)) {
		if flags, is := strings.CutPrefix(line, "GOFLAGS="); is {
			return flags
		}
	}
	return ""
}
