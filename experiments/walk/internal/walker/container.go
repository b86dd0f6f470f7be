package walker

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"fermata/coordinator/spec"
	"fermata/experiments/walk/internal/image"
	"fermata/internal/atomicfile"
)

// Names in the rig.
const (
	imageSource  = "image.oci"
	kernelSource = "linux/vmlinuz"
	basesDir     = "bases" // for those that exports carry
)

// sources is what the containers are made from, and what their cache has lost.
type sources struct {
	mu      sync.Mutex // is held during a build
	edition int
	earlier []string          // the paths to which the sources of earlier editions have moved
	lost    map[string][]byte // by their paths
}

// containerKeys returns what the guests of a container have instead of a kernel.
func (w *walker) containerKeys() string {
	var devices []string
	for i := range w.Settings.Disks {
		devices = append(devices, fmt.Sprintf("/dev/vd%c", 'c'+i)) // behind the image and the changes
	}
	keys := fmt.Sprintf("container: {image: %s, args: [%s], disk: %dMiB}",
		imageSource, strings.Join(devices, ", "), w.Settings.ChangesMiB)
	if w.Settings.Hooks { // with "abort", no guest could be saved while a fault stops it, as in "campaign crashes"
		keys += fmt.Sprintf(", hooks: {before: [mkdir, -p, %s], freeze: true, after: [rm, -rf, %[1]s], "+
			"timeout: 30s, on_failure: continue}", quiesced)
	}
	return keys
}

// buildSources replaces the image and the kernel by new editions. A kernel ignores what is appended to it.
func (w *walker) buildSources(ctx context.Context) error {
	w.sources.edition++
	w.log("  edition %d of the image and the kernel", w.sources.edition)
	kernel, err := os.ReadFile(filepath.Join(w.GuestDir, "vmlinuz"))
	if err != nil {
		return err
	}
	path := w.rig.Path(kernelSource)
	return errors.Join(w.removeSources(), os.Mkdir(filepath.Dir(path), 0o755),
		os.MkdirAll(w.rig.Path("containers"), 0o755), // the cache, where a lab has it
		os.Symlink(filepath.Join(w.GuestDir, "modules"), filepath.Join(filepath.Dir(path), "modules")),
		os.WriteFile(path, fmt.Append(kernel, w.sources.edition), 0o644),
		image.Write(ctx, w.rig.Path(imageSource), w.Program, w.sources.edition))
}

// removeSources keeps the image where Fermata does not look.
func (w *walker) removeSources() error {
	moved := w.rig.Path(fmt.Sprint("earlier-", len(w.sources.earlier), ".oci"))
	if err := os.Rename(w.rig.Path(imageSource), moved); err == nil {
		w.sources.earlier = append(w.sources.earlier, moved)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.RemoveAll(filepath.Dir(w.rig.Path(kernelSource)))
}

// provideSources builds the sources if the guests need them and they are missing.
func (w *walker) provideSources(ctx context.Context) error {
	w.sources.mu.Lock()
	defer w.sources.mu.Unlock()
	if _, err := os.Stat(w.rig.Path(imageSource)); err == nil || !w.Settings.Container {
		return nil
	}
	return w.buildSources(ctx)
}

// replaceImage restarts the cluster after its image and its kernel were rebuilt or removed. The guests know their
// edition, and read all of it as each new incarnation does.
func (a *act) replaceImage() error {
	if err := a.changeSources(); err != nil {
		return err
	}
	return a.restart()
}

func (a *act) changeSources() error {
	a.sources.mu.Lock()
	defer a.sources.mu.Unlock()
	if a.oneIn(3) {
		a.log("  the image and the kernel are removed")
		return a.removeSources()
	}
	if err := a.buildSources(context.WithoutCancel(a.ctx)); err != nil {
		return err
	}
	return a.run("container pull %s", a.rig.Path(imageSource))
}

// loseImage exports a checkpoint with its bases, deletes all that its guests have booted from, and restarts it from an
// import. The cache stays so until a cluster has to boot. Branches go first, because they have those files open.
func (a *act) loseImage() error {
	a = a.alone(a.ctx, original)
	if err := errors.Join(a.refillCache(), a.removeBranches()); err != nil {
		return err
	}
	if err := a.take(); err != nil {
		return err
	}
	id, file := a.turn.Taken[len(a.turn.Taken)-1].ID, a.rig.Path(a.newName("export"))
	defer func() { _ = os.Remove(file) }() // it ends with the rig anyway
	if err := a.withStable(id, "checkpoints export --with-bases -f "+file); err != nil {
		return err
	}
	if err := a.stop(original); err != nil {
		return err
	}
	if a.oneIn(2) {
		if err := unexcused(a.delete(id)); err != nil {
			return err
		}
	}
	if err := a.emptyCache(); err != nil {
		return err
	}
	if err := a.run("checkpoints import -f %s --bases %s", file, a.rig.Path(basesDir)); err != nil {
		return err
	}
	a.noteImport(id)
	return a.restore("restart", id, a.loading()+a.pick("", a.placement()))
}

// emptyCache deletes the files of the original cluster, and any copy of its image from an earlier import.
func (w *walker) emptyCache() error {
	s, err := spec.Stored(original, w.clusterNamed(original).GetSpecYaml())
	if err != nil {
		return err
	}
	w.sources.mu.Lock()
	defer w.sources.mu.Unlock()
	g := s.Guests[0]
	for _, path := range []string{g.Disks[0].Path, g.Kernel, g.Initrd} {
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		w.log("  %s is lost", path)
		w.sources.lost[path] = data
		copies, err := filepath.Glob(w.rig.Path(basesDir, fmt.Sprintf("*%x*", sha256.Sum256(data))))
		for _, file := range append(copies, path) {
			err = errors.Join(err, os.RemoveAll(file))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// refillCache puts back what the cache has lost. Only a restart looks for a file that has moved.
func (w *walker) refillCache() error {
	w.sources.mu.Lock()
	defer w.sources.mu.Unlock()
	for path, data := range w.sources.lost {
		w.log("  %s is back", path)
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) { // a purge may have left a link, or no directory
			_, _ = os.Remove(path), os.MkdirAll(filepath.Dir(path), 0o700) // or the write fails
		}
		err := atomicfile.Write(path, data, atomicfile.Options{Mode: 0o400, NoReplace: true})
		if err != nil && !errors.Is(err, fs.ErrExist) { // a new cluster has had it made again
			return err
		}
	}
	clear(w.sources.lost)
	return nil
}

// movedBases returns the flags that tell an export where the imported bases are.
func (w *walker) movedBases() (flags string) {
	files, _ := os.ReadDir(w.rig.Path(basesDir)) // there may be none
	for _, f := range files {
		flags += " --base " + w.rig.Path(basesDir, f.Name())
	}
	return flags
}
