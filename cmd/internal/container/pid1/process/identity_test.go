package process_test

import (
	"fmt"
	"testing"
	"testing/fstest"

	"fermata/cmd/internal/container/pid1/process"
)

func TestLookup(t *testing.T) {
	image := fstest.MapFS{
		"etc/passwd": {Data: []byte("# a comment\n+::::::\napp:x:10:20::/srv:/bin/sh\r\n")},
		"etc/group":  {Data: []byte("own:x:20:\nmore:x:30:other,app\nnot:x:40:apple")},
	}
	for who, want := range map[string]string{
		"":          "0:0 [] ",
		"root":      "0:0 [] ",
		"app":       "10:20 [30] /srv",
		"10":        "10:20 [30] /srv",
		"app:not":   "10:40 [] /srv",
		"11":        "11:0 [] ",
		"11:12":     "11:12 [] ",
		"ap":        `the image has no user "ap"`,
		"app:none":  `the image has no group "none"`,
		"-1":        `the image has no user "-1"`,
		"app:other": `the image has no group "other"`,
	} {
		id, err := process.Lookup(image, who)
		got := fmt.Sprintf("%d:%d %v %s", id.UID, id.GID, id.Groups, id.Home)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%q: %s, want %s", who, got, want)
		}
	}
}
