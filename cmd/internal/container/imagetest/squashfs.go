package imagetest

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/apptainer/sif/v2/pkg/sif"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// SquashfsLayer is the type of most layers in an OCI-SIF.
const SquashfsLayer types.MediaType = "application/vnd.sylabs.image.layer.v1.squashfs"

// Squashfs returns what mksquashfs makes of a layer, with some options. It needs the tier Containers.
func Squashfs(t testing.TB, entries []Entry, options ...string) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "image")
	program := exec.CommandContext(t.Context(), "mksquashfs", append(
		[]string{"-", path, "-tar", "-quiet", "-no-progress", "-processors", "1", "-mem", "64M"}, options...)...)
	program.Stdin = bytes.NewReader(Tar(t, entries))
	if said, err := program.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", program, err, said)
	}
	image, err := os.ReadFile(path)
	Must(t, err)
	return image
}

// OCISIF returns the path of a SIF that holds the layout as SingularityCE stores one: each blob and the index is an
// object, and there is no partition.
func (l *Layout) OCISIF() string {
	paths, err := filepath.Glob(filepath.Join(l.Dir, "blobs", "sha256", "*"))
	Must(l.t, err)
	var objects []sif.DescriptorInput
	for i, path := range append(paths, filepath.Join(l.Dir, "index.json")) {
		kind := sif.DataOCIBlob
		if i == len(paths) {
			kind = sif.DataOCIRootIndex
		}
		data, err := os.ReadFile(path)
		Must(l.t, err)
		object, err := sif.NewDescriptorInput(kind, bytes.NewReader(data))
		Must(l.t, err)
		objects = append(objects, object)
	}
	path := filepath.Join(l.t.TempDir(), "image.oci.sif")
	f, err := sif.CreateContainerAtPath(path, sif.OptCreateWithDescriptors(objects...))
	Must(l.t, err)
	Must(l.t, f.UnloadContainer())
	return path
}
