package upspec

import (
	"cmp"
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/app"
	"fermata/coordinator/spec"
)

// anyImage stands for an image until the specification has been read, which would expand ~ and $ a second time.
const anyImage = "docker://image"

type upContainer struct {
	Image string `yaml:"image"`
	Disk  string `yaml:"disk,omitempty"`
	App   string `yaml:"app,omitempty"`
}

// withContainer reads a specification with one entry of guests, and gives those their image.
func withContainer(text []byte, image string, allocated func() spec.Allocation) (*spec.Spec, error) {
	if strings.TrimSpace(image) == "" {
		return nil, app.Usagef("--container is empty")
	}
	s, _, err := spec.Read("flags", text, spec.Origin{Dir: "/", Allocation: allocated})
	if err != nil {
		return nil, inFlags(err)
	}
	s.Guests[0].Container.Image = image
	return s, nil
}

// Job holds the flags of a batch job that has a container instead of a specification.
type Job struct {
	Image, Memory, DiskSize, CPU, App string
	VCPUs                             uint32
}

// SpecFor returns a specification with one guest for each node of the job, in their order, and as large as its share.
func (j Job) SpecFor(a allocation.Job) (*spec.Spec, error) {
	s, err := j.Spec(a.Allocation)
	if err != nil {
		return nil, err
	}
	sized := map[allocation.Share]*spec.Spec{}
	for i, share := range a.Each() {
		if sized[share] == nil {
			sized[share], err = j.Spec(spec.Allocation{Nodes: 1, CPUs: share.CPUs, MemoryBytes: share.MemoryBytes})
			if err != nil {
				return nil, err
			}
		}
		s.Guests[i].MemoryBytes, s.Guests[i].VCPUs = sized[share].Guests[0].MemoryBytes, sized[share].Guests[0].VCPUs
	}
	return s, nil
}

// Spec returns a specification with equal guests, one for each node of the job.
func (j Job) Spec(a spec.Allocation) (*spec.Spec, error) {
	if err := checkCPU(j.CPU); err != nil {
		return nil, err
	}
	type guests struct {
		Prefix    string      `yaml:"prefix"`
		Count     uint32      `yaml:"count"`
		Memory    string      `yaml:"memory"`
		VCPUs     string      `yaml:"vcpus"`
		CPU       string      `yaml:"cpu,omitempty"`
		Container upContainer `yaml:"container"`
	}
	g := guests{"g", a.Nodes, "1GiB", "1", j.CPU, upContainer{Image: anyImage, Disk: j.DiskSize, App: j.App}}
	if a.MemoryBytes > 0 {
		g.Memory = "allocation"
	}
	if g.Memory = cmp.Or(j.Memory, g.Memory); j.VCPUs > 0 {
		g.VCPUs = fmt.Sprint(j.VCPUs)
	} else if a.CPUs > 0 {
		g.VCPUs = "allocation"
	}
	entries, err := yaml.Marshal([]guests{g})
	if err != nil {
		return nil, err
	}
	text := "name: job\nplacement: {anti_affinity: preferred}\nguests:\n" + string(entries)
	return withContainer([]byte(text), j.Image, func() spec.Allocation { return a })
}
