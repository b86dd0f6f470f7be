package spec_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/coordinator/spec"
)

func readGuest(keys string) (*spec.Spec, error) {
	s, _, err := spec.Read("c.yaml", fmt.Appendf(nil, "{name: c, guests: [{name: g, memory: 1GiB, %s}]}", keys),
		spec.Origin{Dir: "/specs", Getenv: func(name string) string { return "/" + strings.ToLower(name) }})
	return s, err
}

func TestContainer_Forms(t *testing.T) {
	for written, want := range map[string]spec.Container{
		`a.sif`:                               {Image: "/specs/a.sif"},
		`~/a.sif`:                             {Image: "/home/a.sif"},
		`"oci:$DATA/images:v1"`:               {Image: "oci:/data/images:v1"},
		`"docker-archive:a.tar:a:1"`:          {Image: "docker-archive:/specs/a.tar:a:1"},
		`"docker://debian:12"`:                {Image: "docker://debian:12"},
		`{image: /i, args: []}`:               {Image: "/i", Args: []string{}},
		`{image: /i, command: [sleep, 010]}`:  {Image: "/i", Command: []string{"sleep", "010"}},
		`{image: /i, command: "a ${b}\nc"}`:   {Image: "/i", Command: []string{"sh", "-c", "a ${b}\nc"}},
		`{image: /i, env: {A: 1.50, B: ""}}`:  {Image: "/i", Env: []string{"A=1.50", "B="}},
		`{image: /i, env: [A=b=c], user: 10}`: {Image: "/i", Env: []string{"A=b=c"}, User: "10"},
	} {
		want.DiskBytes = 32 << 30
		s, err := readGuest("container: " + written)
		if err != nil {
			t.Errorf("%s: %v", written, err)
			continue
		}
		g := s.Guests[0]
		if differences := cmp.Diff(&want, g.Container); differences != "" || !s.HasLogin(g) || !g.GuestAgent {
			t.Errorf("%s: %+v\n%s", written, g, differences)
		}
		canonical, err := s.Encode()
		again, storedErr := spec.Stored("c", canonical)
		if err != nil || storedErr != nil || !cmp.Equal(again.Guests[0].Container, &want) {
			t.Errorf("%s does not survive its canonical form: %v, %v\n%s", written, err, storedErr, canonical)
		}
		if _, _, err := spec.Sent(canonical); err == nil || !strings.Contains(err.Error(), "only the command line") {
			t.Errorf("%s: a coordinator says %v", written, err)
		}
	}
}

func TestContainer_Problems(t *testing.T) {
	for keys, want := range map[string]string{
		`container: ""`:                                             "is empty",
		`container: {args: [a]}`:                                    "image is missing",
		`container: {image: i, command: []}`:                        "names no program",
		`container: {image: i, command: " "}`:                       "names no program",
		`container: {image: i, args: a b}`:                          "want a list",
		`container: {image: i, args: ["\0"]}`:                       "NUL",
		`container: {image: i, env: [A]}`:                           "want NAME=VALUE",
		`container: {image: i, env: ["PATH=$PATH:/opt"]}`:           "$PATH would not be expanded",
		`container: {image: i, env: {RANK: "${index}"}}`:            "$index would not be expanded",
		`container: {image: i, dir: here}`:                          "absolute",
		`container: {image: i, disk: 1MiB}`:                         "64MiB",
		`container: i, initrd: /i`:                                  "its own way",
		`container: i, cloud_init: false`:                           "always has a seed",
		`container: i, cloud_init: {user: alice}`:                   "under container",
		`container: i, cloud_init: {user_data: "#cloud-config\n"}`:  "must be a script",
		`container: i, disks: [{name: image, size: 1GiB}]`:          "not named image",
		`container: i, disks: [{name: d, image: d, cdrom: true}]`:   "virtio-blk",
		`container: i, cmdline: ` + strings.Repeat("a", 2000) + ` `: "at most 1919",
	} {
		if _, err := readGuest(keys); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.60s: %v, want %q", keys, err, want)
		}
	}
}

func TestContainer_NeedsMemory(t *testing.T) {
	_, err := spec.Decode("c", []byte("{name: c, guests: [{name: g, memory: 64MiB, container: i}]}"))
	if err == nil || !strings.Contains(err.Error(), "memory: a container needs at least 128MiB") {
		t.Errorf("got %v", err)
	}
}
