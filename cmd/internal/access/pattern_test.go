package access

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestGlob_AgreesWithBash(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	for _, name := range []string{
		".ssh/id", "a.dat", "b.dat", "B1", "]", "-", "a*b", "x[", "new\nline", "\xff.dat", "d/.h", "d/f", "d/e/f", "d2/g",
	} {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range []string{
		"*", ".*", "?ssh", "[.]ssh", "*/*", "*/.?", "*/", "*/f", "./d*//f", "d/../*.dat", "[!a].dat", "[^a].dat", "[]]",
		"[a-]", "[[:upper:]][[:digit:]]", `a\**`, "new?line", "absent*", "*/absent", dir + "/d?",
	} {
		bash := exec.Command("bash", "-c", `shopt -s nullglob; IFS=; for f in $0; do printf '%s\0' "$f"; done`, p)
		bash.Env = []string{"LC_ALL=C"}
		out, err := bash.Output()
		want, got := strings.FieldsFunc(string(out), func(r rune) bool { return r == 0 }), glob(local{}, p)
		for _, names := range [][]string{want, got} {
			for i := range names {
				names[i] = filepath.Clean(names[i])
			}
			slices.Sort(names)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q (%v)", p, got, want, err)
		}
	}
}
