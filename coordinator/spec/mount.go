package spec

import (
	"fmt"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"

	"fermata/internal/provenance"
	"fermata/protocol/typed"
)

// The types of a Mount.
const (
	MountBind   = "bind"   // a copy of a file or directory of the command line's machine, or of Content
	MountVolume = "volume" // a directory on the guest's disk, which begins with what the image has in its place
	MountTmpfs  = "tmpfs"
)

// BindsDisk is the name of the read-only disk that a container with binds gets behind its own.
const BindsDisk = provenance.BindsDisk

const maxMounts = 256

// Mount is something that a container has in the place of a part of its image.
type Mount struct {
	Type     string
	Source   string // bind: a path, or empty for a file with Content; volume: a name within the guest, or empty
	Content  string
	Target   string // absolute and clean
	ReadOnly bool

	SizeBytes      uint64  // of a tmpfs; 0: half of the memory
	Exec           bool    // programs on a tmpfs can be run
	NoCopy         bool    // a volume begins empty
	Mode, UID, GID *uint32 // of Target itself; nil: as in the source
}

// Binds returns the mounts of the type MountBind.
func (c *Container) Binds() []Mount {
	return slices.DeleteFunc(slices.Clone(c.Mounts), func(m Mount) bool { return m.Type != MountBind })
}

// mountKeys are the keys that only some types of mounts have.
var mountKeys = map[string][]string{
	MountBind: {"source", "content"}, MountVolume: {"source", "nocopy"}, MountTmpfs: {"size", "exec"},
}

func (p place) mounts() (all []Mount) {
	for _, item := range p.items(maxMounts) {
		m := item.mount()
		if m.Target != "" && slices.ContainsFunc(all, func(o Mount) bool { return o.Target == m.Target }) {
			item.problem("there is already a mount at %s", clip(m.Target))
		}
		all = append(all, m)
	}
	return all
}

func (p place) mount() Mount {
	f := p.fieldsWith("target", "type", "source", "content", "read_only", "size", "exec", "nocopy", "mode", "uid", "gid")
	owner := func(p place) *uint32 { return new(p.number(0, math.MaxUint32-1)) }
	m := Mount{
		Type: MountBind, Target: f["target"].mountTarget(), ReadOnly: f["read_only"].boolean(),
		SizeBytes: f["size"].sizeBetween(0, maxMemory, 1), Exec: f["exec"].boolean(), NoCopy: f["nocopy"].boolean(),
		Mode: optional(f["mode"], place.fileMode), UID: optional(f["uid"], owner), GID: optional(f["gid"], owner),
	}
	if at, given := f["type"]; given {
		m.Type = at.oneOf(MountBind, MountVolume, MountTmpfs)
	}
	for _, key := range []string{"source", "content", "size", "exec", "nocopy"} {
		if own, known := mountKeys[m.Type]; known && f[key].Given() && !slices.Contains(own, key) {
			f[key].problem("a mount of type %s has none", m.Type)
		}
	}
	switch source := f["source"]; {
	case m.Type == MountVolume:
		m.Source = source.matching(nameForm, maxName, "the name of a volume")
	case m.Type != MountBind || len(f) == 0:
	case source.Given() == f["content"].Given():
		p.problem("want either source or content")
	case source.Given():
		m.Source = source.boundPath()
	default:
		m.Content, _ = f["content"].longText(MaxBytes)
	}
	return m
}

func (p place) boundPath() string {
	source, ok := p.expanded(func(_, value string) string { return value })
	if ok && source == "" {
		p.problem("is empty")
	}
	if from := p.in.origin; ok && p.checkLine("path", source, maxPath) && from != nil && !path.IsAbs(source) {
		return typed.Join(from.Dir, source)
	}
	return source
}

func (p place) mountTarget() string {
	target, ok := p.text()
	if !ok || !p.checkLine("path", target, maxPath) {
		return ""
	}
	target = path.Clean(target)
	switch top, _, _ := strings.Cut(target[1:], "/"); {
	case !path.IsAbs(target):
		p.problem("want an absolute path in the image")
	case top == "" || top == "proc" || top == "sys" || top == ".fermata" || target == "/dev":
		p.problem("the guest needs its own %s", clip(target))
	}
	return target
}

func (p place) fileMode() *uint32 {
	s, ok := p.text()
	mode, err := strconv.ParseUint(strings.TrimPrefix(s, "0o"), 8, 12)
	if ok && err != nil {
		p.problem("%s is not an octal mode, such as 0644", clip(s))
	}
	return new(uint32(mode))
}

type fileMount struct {
	Type     string    `yaml:"type"`
	Source   string    `yaml:"source,omitempty"`
	Content  *verbatim `yaml:"content,omitempty"`
	Target   string    `yaml:"target"`
	ReadOnly bool      `yaml:"read_only,omitempty"`
	Size     uint64    `yaml:"size,omitempty"`
	Exec     bool      `yaml:"exec,omitempty"`
	NoCopy   bool      `yaml:"nocopy,omitempty"`
	Mode     string    `yaml:"mode,omitempty"`
	UID      *uint32   `yaml:"uid,omitempty"`
	GID      *uint32   `yaml:"gid,omitempty"`
}

func (m Mount) file() fileMount {
	f := fileMount{
		Type: m.Type, Source: m.Source, Target: m.Target, ReadOnly: m.ReadOnly, Size: m.SizeBytes, Exec: m.Exec,
		NoCopy: m.NoCopy, UID: m.UID, GID: m.GID,
	}
	if m.Type == MountBind && m.Source == "" {
		f.Content = new(verbatim(m.Content))
	}
	if m.Mode != nil {
		f.Mode = fmt.Sprintf("%04o", *m.Mode)
	}
	return f
}
