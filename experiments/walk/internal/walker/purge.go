package walker

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"fermata/coordinator/spec"
	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/sources"
)

// remedy finds the command that an error names.
var remedy = regexp.MustCompile("`fermata (container refill [^`]+)`")

// purgeCache takes files from the cache of a cluster that is stopped, and does what the failure of its restart says.
// Branches go first, because they have those files open.
func (a *act) purgeCache() error {
	a = a.alone(a.ctx, original)
	if err := errors.Join(a.provideSources(a.ctx), a.sources.Refill(), a.removeBranches()); err != nil {
		return err
	}
	if err := a.take(); err != nil {
		return err
	}
	id := a.turn.Taken[len(a.turn.Taken)-1].ID
	if err := a.stop(original); err != nil {
		return err
	}
	image, err := a.purge()
	if err != nil {
		return err
	}
	_, err = a.call(command{
		line:   "restart " + original + " --dry-run --from " + id,
		excuse: func(r *excuse.Refusal) bool { return remedy.MatchString(r.Said) || a.lacks(id)(r) },
	})
	r, refused := errors.AsType[*excuse.Refusal](err)
	switch {
	case err == nil:
		return model.FailedStep.Found("%s could be restarted without its image", id)
	case !refused || !remedy.MatchString(r.Said):
		return err // the next boot gets the files back from the walk
	case !strings.Contains(r.Said, a.rig.Path(sources.Image)):
		return model.FailedStep.Found("the source is not named: %v", r)
	}
	if err := a.refillBy(remedy.FindStringSubmatch(r.Said)[1], image); err != nil {
		return err
	}
	if a.oneIn(3) {
		return a.start()
	}
	return a.restore("restart", id, a.loading()+a.pick("", a.placement()))
}

// purge removes the image, whose path it returns, and some of the cluster's other files.
func (a *act) purge() (image string, _ error) {
	s, err := spec.Stored(original, a.clusterNamed(original).GetSpecYaml())
	if err != nil {
		return "", err
	}
	g := s.Guests[0]
	image = g.Disks[0].Path
	kernel, kernelErr := filepath.EvalSymlinks(g.Kernel)
	initrd, initrdErr := filepath.EvalSymlinks(g.Initrd)
	if err := errors.Join(kernelErr, initrdErr, a.emptyCache()); err != nil {
		return "", err
	}
	for _, link := range [][2]string{{kernel, g.Kernel}, {initrd, g.Initrd}} {
		if link[0] != link[1] && a.oneIn(2) { // the link stays, and may dangle
			err = errors.Join(err, os.Symlink(filepath.Base(link[0]), link[1]))
		}
	}
	for _, path := range []string{kernel, initrd, filepath.Dir(image) + "/image.json", filepath.Dir(image)} {
		if a.oneIn(2) {
			a.log("  %s is purged", path)
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return image, err
}

// refillBy runs the command that an error has named. If the source has been rebuilt, that needs the earlier one.
func (a *act) refillBy(line, image string) error {
	earlier := a.sources.Earlier()
	isRebuilt := func(r *excuse.Refusal) bool { return len(earlier) > 0 && strings.Contains(r.Said, "other content") }
	_, err := a.call(command{line: line, excuse: isRebuilt})
	if r, refused := errors.AsType[*excuse.Refusal](err); refused && isRebuilt(r) {
		if _, err := os.Stat(image); !errors.Is(err, fs.ErrNotExist) {
			return model.WrongData.Found("%s is there after %v", image, r)
		}
		a.saw("caches refilled", "from-an-earlier-source")
		err = a.run("%s --from %s", line, strings.Join(earlier, " --from "))
	}
	if err == nil {
		a.sources.Forget() // so that a boot gets nothing from the walk
	}
	return err
}
