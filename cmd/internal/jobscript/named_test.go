package jobscript

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestTakeNamedFiles(t *testing.T) {
	top := t.TempDir()
	err := os.MkdirAll(top+"/job/data", 0o700)
	for _, name := range []string{"job/data/a", "job/own", "job/n=1", "job/old.out", "own"} {
		err = errors.Join(err, os.WriteFile(top+"/"+name, nil, 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ in, command, want string }{
		{"", "python|./own|n=1|.|..|/etc/passwd|--x=|old.out", "[./own n=1 old.out] []"},
		{"", "./own|--input=data/a|own", "[data/a] []"},
		{"TOP/job/data", "solve|data/a|data", "[] []"},
		{"TOP/own", "solve|own", "[] []"},
		{"", "sh|-c|cat <own; ls data|data", "[] [own data]"},
		{".", "solve|own|../own|--config=TOP/job/own", "[] [../own TOP/job/own]"},
	} {
		j := Job{
			HostDir: top + "/job", Out: []string{"*.out"}, In: strings.Fields(strings.ReplaceAll(c.in, "TOP", top)),
			Command: strings.Split(strings.ReplaceAll(c.command, "TOP", top), "|"),
		}
		j.TakeNamedFiles()
		if got := strings.ReplaceAll(fmt.Sprint(j.named, j.mentioned()), top, "TOP"); got != c.want {
			t.Errorf("%s: %s, want %s", c.command, got, c.want)
		}
	}
}

func TestRun_KeepsANamedFileThatItsResultReplaces(t *testing.T) {
	r := newRig(t, `cat "$1" "$2"; echo new >"$2"`)
	r.write("input.dat", "input\n")
	r.write("state.dat", "old\n")
	r.Command, r.Out = append(r.Command, "input.dat", "state.dat"), []string{"*.dat"}
	r.TakeNamedFiles()
	r.finish(0, "input\nold\n")
	r.wantFile("state.dat", "new\n")
	r.wantFile("aside/before.job/state.dat", "old\n")
	r.wantNotices("has not written", 0)
}
