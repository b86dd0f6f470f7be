package kernel

import (
	"bytes"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// The kernel's build writes these lists, so they exist even where depmod has not run.
const builtInList, moduleList = "modules.builtin", "modules.order"

// Module is a module that is not compressed.
type Module struct {
	Name    string
	Content []byte
}

// need is a driver. It has had several names, of which the newest is first.
type need struct {
	names    string
	optional bool
}

// early is loaded before the program starts. pvpanic is first, so that the node learns of any crash. ext4 and EROFS
// ask for crc32c by an alias, which only modprobe would resolve. Logins and DHCP need random numbers.
var early = []need{
	{names: "pvpanic_mmio pvpanic"}, {names: "virtio_pci"}, {names: "virtio_rng", optional: true}, {names: "virtio_blk"},
	{names: "crc32c_generic", optional: true}, {names: "ext4"}, {names: "overlay"}, {names: "virtio_net"},
	{names: "af_packet"}, {names: "unix", optional: true}, {names: "i6300esb", optional: true},
}

var late = []need{{names: "virtio_console"}, {names: "vmgenid", optional: true}}

// ForRestarts is the wish of a guest that has to end the connections which its program has left.
const ForRestarts = "tcp_diag"

func nameOf(file string) string {
	name, _, _ := strings.Cut(path.Base(file), ".")
	return strings.ReplaceAll(name, "-", "_")
}

func (k *Kernel) readLists() error {
	builtIn, builtInErr := os.ReadFile(filepath.Join(k.dir, builtInList))
	loadable, loadableErr := os.ReadFile(filepath.Join(k.dir, moduleList))
	k.builtIn, k.files = map[string]bool{}, map[string]string{}
	for _, file := range strings.Fields(string(builtIn)) {
		k.builtIn[nameOf(file)] = true
	}
	for _, file := range strings.Fields(string(loadable)) {
		k.files[nameOf(file)] = file
	}
	if builtInErr != nil {
		return builtInErr
	}
	return loadableErr
}

// Modules returns what a guest loads before and after the start of its program, each in the order of loading. The
// wishes come last, if the kernel has them. Blanks separate the file systems.
func (k *Kernel) Modules(fileSystems string, wishes ...string) (first, then []Module, _ error) {
	late := slices.Clone(late)
	for _, name := range wishes {
		late = append(late, need{names: name, optional: true})
	}
	c := closure{Kernel: k, seen: map[string]bool{}}
	early := slices.Clone(early)
	for name := range strings.FieldsSeq(fileSystems) {
		early = append(early, need{names: name})
	}
	firstErr := c.addAll(early)
	n := len(c.modules)
	if err := errors.Join(firstErr, c.addAll(late)); err != nil {
		return nil, nil, err
	}
	if c.missing != nil {
		return nil, nil, fault.New(fault.Mismatch, "the kernel %s lacks %s", text.Shown(k.Release),
			strings.Join(c.missing, ", "))
	}
	return c.modules[:n], c.modules[n:], nil
}

// closure collects modules behind those that they depend on.
type closure struct {
	*Kernel
	seen    map[string]bool
	modules []Module
	missing []string
}

func (c *closure) addAll(needs []need) error {
	for _, n := range needs {
		names := strings.Fields(n.names)
		if i := slices.IndexFunc(names, func(name string) bool { return c.builtIn[name] || c.fileOf(name) != "" }); i >= 0 {
			if err := c.add(names[i]); err != nil {
				return err
			}
		} else if !n.optional {
			c.missing = append(c.missing, names[0])
		}
	}
	return nil
}

func (c *closure) add(name string) error {
	if c.seen[name] || c.builtIn[name] {
		return nil
	}
	c.seen[name] = true
	file := c.fileOf(name)
	if file == "" {
		c.missing = append(c.missing, name)
		return nil
	}
	content, err := unpack(file)
	var depends []string
	if err == nil {
		depends, err = dependenciesOf(content)
	}
	if err != nil {
		return fault.Wrap(fault.Invalid, err, "read %s", text.Shown(file))
	}
	for _, other := range depends {
		if err := c.add(nameOf(other)); err != nil {
			return err
		}
	}
	c.modules = append(c.modules, Module{Name: name, Content: content})
	return nil
}

// fileOf returns "" for a module that is not there. A distribution may put it into a package of its own.
func (k *Kernel) fileOf(name string) string {
	for _, suffix := range []string{"", ".xz", ".zst", ".gz"} {
		if file := filepath.Join(k.dir, k.files[name]+suffix); k.files[name] != "" && exists(file) {
			return file
		}
	}
	return ""
}

func unpack(file string) ([]byte, error) {
	packed, err := readRegular(file)
	if err != nil {
		return nil, err
	}
	var r io.Reader
	switch filepath.Ext(file) {
	case ".xz":
		r, err = xz.NewReader(bytes.NewReader(packed))
	case ".zst":
		r, err = zstd.NewReader(bytes.NewReader(packed), zstd.WithDecoderConcurrency(1)) // then it needs no Close
	case ".gz":
		r, err = gzip.NewReader(bytes.NewReader(packed))
	default:
		return packed, nil
	}
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(r, maxBytes+1))
	if len(content) > maxBytes {
		return nil, fmt.Errorf("it has more than %d MiB", maxBytes>>20)
	}
	return content, err
}

// dependenciesOf reads what modinfo(8) calls depends.
func dependenciesOf(module []byte) ([]string, error) {
	f, err := elf.NewFile(bytes.NewReader(module))
	if err != nil {
		return nil, err
	}
	section := f.Section(".modinfo")
	if section == nil {
		return nil, errors.New("it is no module")
	}
	info, err := section.Data()
	for field := range strings.SplitSeq(string(info), "\x00") {
		if list, is := strings.CutPrefix(field, "depends="); is && list != "" {
			return strings.Split(list, ","), nil
		}
	}
	return nil, err
}
