package given

import (
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/share"
)

func TestNamedFiles_FollowsTheBinds(t *testing.T) {
	binds := []share.Bind{
		{Source: "/home/u", At: "/home/u"}, {Source: "/data/case", At: "/mnt"}, {Source: "/data/in.dat", At: "/in"},
	}
	for line, want := range map[string]string{
		"./job.sh":                     "/home/u/sub/job.sh",
		"sh|../my job.sh":              "/home/u/my job.sh",
		"/mnt/job.sh":                  "/data/case/job.sh",
		"solve|--input=case.dat":       "/home/u/sub/case.dat",
		"sh|-c|./a; ./solve <'/mnt/x'": "/data/case/x",
		"true":                         "/data/in.dat",
	} {
		if got := namedFiles(strings.Split(line, "|"), "/home/u/sub", binds); !slices.Contains(got, want) {
			t.Errorf("%s: %q lacks %s", line, got, want)
		}
	}
}
