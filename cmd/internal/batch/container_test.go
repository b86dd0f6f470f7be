package batch

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestAdaptTo_PrefersTheUsersFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(os.Mkdir("data", 0o700), os.WriteFile("data/a", nil, 0o600), os.WriteFile("own", nil, 0o600),
		os.WriteFile("n=1", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ in, command, want string }{
		{"", "python|./own|n=1|.|/etc/passwd", "python [./own n=1] []"},
		{"", "./own|--input=data/a", "./own [data/a] []"},
		{"data", "./solve|data/a|data", "/app/solve [data] []"},
		{"", "sh|-c|cat <own; ls data|data", "sh [] [own data]"},
	} {
		var s script
		s.In, s.Command = strings.Fields(c.in), strings.Split(c.command, "|")
		s.adaptTo(&containers{now: booted{Dir: "/app"}})
		if got := fmt.Sprintf("%s %v %v", s.Command[0], s.In, s.mentioned()); got != c.want || s.WorkDir != "/app" {
			t.Errorf("%s: %s in %s, want %s", c.command, got, s.WorkDir, c.want)
		}
	}
}
