package slurmsite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"fermata/experiments/deb"
	"fermata/experiments/internal/bundle"
)

// Bundled is the program of a rootless site, as its machines see it. Ordinary users have it in their PATH.
const Bundled = "/usr/local/bundle/bin/fermata"

// Rootless reports whether the site has no installation.
func (s *Site) Rootless() bool { return s.cfg.Rootless }

// hideScript runs in the directory of the site. A device with the number 0 hides a file of a lower layer; see
// "whiteouts" in the kernel's Documentation/filesystems/overlayfs.rst.
const hideScript = `for program in /usr/bin/qemu* busybox fermata; do mknod "bin/${program##*/}" c 0 0; done
install -d -m 755 tmp
for machine; do install -d -m 1777 "tmp/$machine"; done`

// unpackBundle takes the place of an installation. It hides the host's QEMU from the machines.
func (s *Site) unpackBundle(ctx context.Context) error {
	if s.cfg.Fermata != "" {
		return errors.New("a rootless site builds its bundle from this tree, and takes no other binary")
	}
	args := append([]string{"-ec", hideScript, "sh", Head}, Nodes...)
	if _, err := deb.Output(ctx, s.dir, "sh", args...); err != nil {
		return err
	}
	return bundle.Tree(ctx, s.Outside(filepath.Dir(filepath.Dir(Bundled))))
}

// wire gives a machine the address that it would have in a lab. The head comes first.
func (s *Site) wire(ctx context.Context, name string) error {
	device, host := "underlay", 1
	cable := "ip link add underlay type bridge"
	if name != Head {
		device, host = "eth0", 11+slices.Index(Nodes, name)
		cable = fmt.Sprintf("ip link add %s up master underlay type veth peer name eth0 netns %d",
			name, s.machines[name].keeper.Process.Pid)
	}
	_, err := s.Run(ctx, Head, Root, "sh", "-c", cable)
	if err == nil {
		_, err = s.Run(ctx, name, Root, "sh", "-ec",
			fmt.Sprintf("ip link set lo up; ip address add 10.99.0.%d/24 dev %s; ip link set %[2]s up", host, device))
	}
	return err
}

// Plug connects a node to the network, or cuts it off.
func (s *Site) Plug(ctx context.Context, node string, in bool) error {
	if !s.Rootless() {
		return s.Lab.Plug(ctx, node, in)
	}
	_, err := s.Run(ctx, Head, Root, "ip", "link", "set", node, map[bool]string{true: "up", false: "down"}[in])
	return err
}

// Temporary returns what jobs without an installation have in a node's /dev/shm and /tmp, by the host's paths.
func (s *Site) Temporary(node string) (dirs []string) {
	for _, place := range []string{"dev/shm", "tmp"} {
		found, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/%s/fermata*", s.machines[node].keeper.Process.Pid, place))
		dirs = append(dirs, found...) // the pattern is well-formed
	}
	return dirs
}

// Fermata runs a command against the coordinator of the job, and decodes its output into into, unless that is nil.
// Without an installation, the job's user runs it on the job's first node.
func (j Job) Fermata(ctx context.Context, into any, args ...string) error {
	if !j.Site.Rootless() {
		return j.Site.Fermata(ctx, into, args...)
	}
	node, nodeErr := j.Field(ctx, "BatchHost")
	number, err := j.Field(ctx, "JobID")
	if err := errors.Join(nodeErr, err); err != nil || !slices.Contains(Nodes, node) {
		return errors.Join(fmt.Errorf("job %s has no node", j.ID), err)
	}
	if into != nil {
		args = append(args, "-o", "json")
	}
	out, err := j.Site.Run(ctx, node, j.User, append([]string{"FERMATA_JOB=" + number, "fermata"}, args...)...)
	if err != nil || into == nil {
		return err
	}
	return json.Unmarshal([]byte(out), into)
}
