package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"

	"fermata/experiments/deb"
	"fermata/experiments/internal/containers"
	"fermata/protocol/text"
)

// workshop is a directory in which images are built. All users can read it.
type workshop struct {
	dir, guestDir string // absolute
	note          func(format string, args ...any)
}

// apptainer returns the directory in which .ci/install puts it.
func (w workshop) apptainer() string { return filepath.Join(w.guestDir, "..", "apptainer") }

func (w workshop) layout(i image) string { return filepath.Join(w.dir, i.name) }
func (w workshop) sif(i image) string    { return filepath.Join(w.dir, i.name+".sif") }

// source returns the path of an image that has been built.
func (w workshop) source(i image) string {
	if i.isSIF() {
		return w.sif(i)
	}
	return w.layout(i)
}

// build makes images in the workshop, which must be empty.
func (w workshop) build(ctx context.Context, images []image) error {
	programs, err := fs.Sub(files, "programs")
	if err == nil {
		err = os.CopyFS(w.dir, programs)
	}
	if err == nil {
		_, err = deb.Output(ctx, w.dir, "sh", "-e", "layers.sh")
	}
	if err != nil {
		return err
	}
	var withApps []image
	for _, i := range images {
		layers, err := w.layers(ctx, i)
		switch {
		case err != nil:
		case i.config == nil:
			err = w.assemble(ctx, i, layers)
		default:
			err = containers.Write(ctx, w.layout(i), *i.config, layers...)
			if strings.Contains(i.definition, "%app") {
				withApps = append(withApps, i)
			} else if err == nil && i.isSIF() {
				err = w.convert(ctx, i)
			}
		}
		if err != nil {
			return fmt.Errorf("build the image %s: %w", i.name, err)
		}
	}
	return w.convertInGuest(ctx, withApps)
}

// layers returns the directories of an image's layers, of which it makes the last.
func (w workshop) layers(ctx context.Context, i image) ([]string, error) {
	all, own := []string{w.dir + "/layers/probe"}, w.dir+"/layers/of-"+i.name
	if i.shell != "" {
		all = append(all, w.dir+"/layers/"+i.shell)
	}
	err := os.Mkdir(own, 0o755)
	for _, f := range i.files {
		err = errors.Join(err, os.MkdirAll(path.Dir(own+f.Name), 0o755), os.WriteFile(own+f.Name, f.Data, 0o755))
	}
	if err == nil {
		_, err = deb.Output(ctx, own, "sh", "-ec", "umask 022; mkdir -p etc; chmod -R a+rX .\n"+i.setup)
	}
	return append(all, own), err
}

// assemble makes a SIF without Apptainer, which Debian lacks.
func (w workshop) assemble(ctx context.Context, i image, layers []string) error {
	tree := w.layout(i) + ".tree"
	for _, layer := range layers {
		if _, err := deb.Output(ctx, "", "cp", "-aT", layer, tree); err != nil {
			return err
		}
	}
	if err := containers.WriteSIF(ctx, w.sif(i), tree, "-noI", "-noD", "-noF"); err != nil {
		return err
	}
	return os.Chmod(w.sif(i), 0o644)
}

// define writes the definition of an image's SIF, and returns the arguments with which Apptainer builds that in the
// workshop. Emulated guests decompress slowly.
func (w workshop) define(i image) ([]string, error) {
	definition := fmt.Sprintf("Bootstrap: oci\nFrom: %s\n%s", i.name, i.definition)
	return []string{
		"--quiet", "build", "--disable-cache", "--mksquashfs-args", "-noI -noD -noF", i.name + ".sif", i.name + ".def",
	}, os.WriteFile(w.layout(i)+".def", []byte(definition), 0o600)
}

// convert lets Apptainer make a SIF of an OCI layout and the image's definition.
func (w workshop) convert(ctx context.Context, i image) error {
	args, err := w.define(i)
	if err != nil {
		return err
	}
	bin := w.apptainer() + "/bin"
	build := exec.CommandContext(ctx, bin+"/apptainer", args...)
	build.Dir = w.dir
	build.Env = []string{"PATH=" + bin + ":/usr/bin:/bin", "APPTAINER_CONFIGDIR=" + w.dir + "/config", "TMPDIR=" + w.dir}
	if said, err := build.CombinedOutput(); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w; run .ci/install apptainer", err)
	} else if err != nil {
		return fmt.Errorf("apptainer build: %w: %s", err, said)
	}
	return os.Chmod(w.sif(i), 0o644)
}

// convertInGuest is for images with apps. To install those, Apptainer starts a container, which not every machine
// allows.
func (w workshop) convertInGuest(ctx context.Context, images []image) error {
	if len(images) == 0 {
		return nil
	}
	script := "cd /images\n"
	for _, i := range images {
		args, err := w.define(i)
		if err != nil {
			return err
		}
		script += "apptainer " + text.Command(args...) + "\n"
	}
	_, err := w.inGuest(ctx, script)
	for _, i := range images {
		if err == nil {
			err = w.fetch(ctx, i.name+".sif")
		}
	}
	return err
}
