package repo

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/coordinator/spec"
	"fermata/imageio/manifest"
	"fermata/imageio/transfer"
	"fermata/protocol/fault"
)

// maxNamedBases keeps a notice short if each of many guests has its own base image.
const maxNamedBases = 10

// carryBases makes an export carry base images. Its progress goes on from their size, so that it ends with the sum.
func carryBases(opt *transfer.ExportOptions, m *meter, piped bool) {
	var carried int64
	files, pages := m.bytes("export base images"), opt.Progress
	opt.Progress = func(done, total int64) { pages(carried+done, carried+total) }
	opt.Bases = &transfer.ExportBases{
		Discarded: !piped, Verifying: m.bytes("verify base images"),
		Progress: func(done, total int64) {
			carried = total
			files(done, total)
		},
	}
}

// noteLeftOut names the files that a restart needs in addition to an export without base images.
func (o *operator) noteLeftOut(m *manifest.Manifest) {
	var names []string
	for _, f := range transfer.Bases(m) {
		names = append(names, fmt.Sprintf("%s (%s)", render.Clean(f.Path), render.Bytes(f.Size)))
	}
	if more := len(names) - maxNamedBases; more > 0 {
		names = append(names[:maxNamedBases], fmt.Sprintf("and %d more", more))
	}
	if len(names) > 0 {
		o.Env.Notice("a restart also needs base images that are not in this export: %s; --with-bases includes them",
			strings.Join(names, ", "))
	}
}

// checkIdentified refuses a checkpoint that uses a base image without saying what its content is. It names the guests
// whose disks a checkpoint never describes.
func (o *operator) checkIdentified(m *manifest.Manifest) error {
	if len(m.Spec) == 0 {
		return nil
	}
	cluster, err := spec.Decode("specification in the checkpoint", m.Spec)
	if err != nil {
		return fault.Wrap(fault.Corrupt, err, "")
	}
	files := map[string][]manifest.File{}
	for _, g := range m.Guests {
		files[g.Name] = g.Files
	}
	var adopted []string
	for _, g := range cluster.Guests {
		if g.Adopt != "" {
			adopted = append(adopted, g.Name)
			continue
		}
		for _, d := range g.Disks {
			if d.Path != "" && !slices.ContainsFunc(files[g.Name], func(f manifest.File) bool { return f.Disk == d.Name }) {
				return fault.WithHint(fault.New(fault.Invalid, "this old checkpoint does not identify its base image %q", d.Path),
					"export it without --with-bases, and copy the file yourself")
			}
		}
	}
	if len(adopted) > 0 {
		o.Env.Notice("an export does not contain the read-only disks of adopted guests: %s", strings.Join(adopted, ", "))
	}
	return nil
}

// basesHint adds the flags that help to an error of an import.
func basesHint(err error) error {
	switch {
	case errors.Is(err, transfer.ErrHasBases):
		return fault.WithHint(err, "name a directory for them with --bases, or give --skip-bases if the nodes have them")
	case errors.Is(err, transfer.ErrLacksBases):
		return fault.WithHint(err, "export it again with --with-bases, or import it without --bases")
	}
	return err
}
