package source

import (
	"bytes"
	"cmp"
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source/squashfs"
	"fermata/protocol/fault"
)

// launchLine returns the length of the line with which Singularity 2 begins an image, or 0.
func launchLine(head []byte) int {
	if !bytes.HasPrefix(head, []byte("#!")) {
		return 0
	}
	return bytes.IndexByte(head, '\n') + 1
}

func isSquashfs(head []byte) bool {
	return bytes.HasPrefix(head[launchLine(head):], []byte(squashfs.Magic))
}

// openSquashfs opens a file that is nothing else: an image of Singularity 2, or of enroot.
func openSquashfs(f *os.File, head []byte) (Image, error) {
	file, size, err := stamp(f, head)
	if err != nil {
		return nil, err
	} else if size > rootfs.MaxBytes {
		return nil, rootfs.ErrTooLarge
	}
	begin := int64(launchLine(head))
	content := io.NewSectionReader(f, begin, size-begin)
	files, err := squashfs.Open(content, content.Size())
	if err != nil {
		return nil, err
	}
	if err := wantShellForGuests(files); err != nil {
		return nil, err
	}
	// NVIDIA's Docker images have /.singularity.d, too.
	ofSingularity, err := files.Has("/.singularity.d")
	ofEnroot, rcErr := files.Has("/etc/rc")
	if err := cmp.Or(err, rcErr); ofSingularity && !ofEnroot || err != nil {
		return &sifImage{file, content}, err
	}
	process, err := enrootProcess(files)
	return &sqshImage{file, content, process}, err
}

// wantShellForGuests goes by the shell, because a Squashfs does not say for which machine it is.
func wantShellForGuests(files *squashfs.FS) error {
	const machineAt = 18
	head, _ := files.Head("/bin/sh", machineAt+2) // only one that can be read says anything
	if len(head) < machineAt+2 || !strings.HasPrefix(head, elf.ELFMAG) {
		return nil
	}
	var order binary.ByteOrder = binary.LittleEndian
	if elf.Data(head[elf.EI_DATA]) == elf.ELFDATA2MSB {
		order = binary.BigEndian
	}
	machine := elf.Machine(order.Uint16([]byte(head[machineAt:])))
	if machine == elf.EM_X86_64 || machine == elf.EM_386 {
		return nil
	}
	return wantArchitecture("linux", strings.ToLower(strings.TrimPrefix(machine.String(), "EM_")))
}

// sqshImage is a Squashfs with the conventions of enroot (doc/image-format.md there). It is converted like a layer,
// because checkpoints can then refer to its pages, and the kernel need not know its compression.
type sqshImage struct {
	stamped
	content *io.SectionReader
	process Process
}

// Write implements Image.
func (s *sqshImage) Write(ctx context.Context, to rootfs.Target, p Progress) (Root, error) {
	layer, digest := sectionBlob(s.content, 0, s.content.Size()), ""
	layer.isSquashfs = true
	root, err := flatten(ctx, to, Root{FileSystem: "erofs", Process: s.process}, p, func(c *conversion) (err error) {
		c.total = layer.size
		digest, err = c.apply(ctx, layer)
		return cmp.Or(s.unchanged(), err)
	})
	root.Digest = digest
	return root, err
}

// What enroot makes of /etc/environment (envsubst and envfmt in src/common.sh), and writes to /etc/rc (src/docker.sh).
var (
	variable   = regexp.MustCompile(`\$\{[A-Za-z_][A-Za-z0-9_]*\}`)
	assignment = regexp.MustCompile(`^\s*([A-Za-z_][A-Za-z0-9_]*)=(?:["'](.*)["']\s*|(.*))$`)
	workDir    = regexp.MustCompile("(?m)^cd \"(/[^\"$`\\\\\n]*)\" && unset OLDPWD")
)

// maxSettings limits each of these files. Linux takes little more as the environment of a program.
const maxSettings = 1 << 20

func enrootProcess(files *squashfs.FS) (p Process, _ error) {
	environment, err := files.Head("/etc/environment", maxSettings)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return p, err
	}
	if p.Env, err = enrootEnvironment(environment); err != nil {
		return p, err
	}
	script, err := files.Head("/etc/rc", maxSettings)
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	} else if err != nil {
		return p, err
	}
	if found := workDir.FindStringSubmatch(script); found != nil {
		p.Dir = found[1]
	}
	// It need not be executable, and it quotes as bash does.
	hasBash, err := files.Has("/bin/bash")
	if p.Entrypoint = []string{"/bin/sh", "/etc/rc"}; hasBash {
		p.Entrypoint[0] = "/bin/bash"
	}
	return p, err
}

// enrootEnvironment takes ${NAME} from the earlier lines. enroot takes it from its caller, whom a cached image lacks.
func enrootEnvironment(file string) (all []string, _ error) {
	values := map[string]string{"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	var names []string
	size := len(file)
	for line := range strings.SplitSeq(file, "\n") {
		found := assignment.FindStringSubmatch(variable.ReplaceAllStringFunc(line, func(reference string) string {
			value := values[reference[2:len(reference)-1]]
			if size += len(value); size >= maxSettings {
				return ""
			}
			return value
		}))
		if found != nil && !strings.HasPrefix(found[1], "ENROOT_") {
			names, values[found[1]] = append(names, found[1]), found[2]+found[3]
		}
	}
	if size >= maxSettings {
		return nil, fault.New(fault.Invalid, "its /etc/environment is too large for the environment of a program")
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		all = append(all, name+"="+values[name])
	}
	return all, nil
}
