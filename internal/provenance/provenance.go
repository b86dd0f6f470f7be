// Package provenance records what the guest of a container was made from, so that errors can name the remedy when
// a purge has taken its files from the cache.
//
// The record travels in the guest's user data for cloud-init, which the init of a container does not read. Daemons of
// all releases store that text and put it into checkpoints, whereas they refuse a key that they do not know.
package provenance

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Record is what a guest was made from. That of an older release is empty.
type Record struct {
	Source string // of the image: an absolute path, which may have a transport, or a name with a digest
	Recipe []byte // for its boot files; of the guests that share those, only the first has it
}

// The user data is a script without commands. A later format gets another heading.
const heading, sourceKey, recipeKey = "#!/bin/true container 1\n", "# source ", "# recipe "

// UserData returns the record as a text that Parse reads.
func (r Record) UserData() string {
	data := heading + sourceKey + strconv.Quote(r.Source) + "\n"
	if len(r.Recipe) > 0 {
		data += recipeKey + base64.StdEncoding.EncodeToString(r.Recipe) + "\n"
	}
	return data
}

// Parse leaves out what it cannot read.
func Parse(userData string) (r Record) {
	lines, is := strings.CutPrefix(userData, heading)
	if !is {
		return r
	}
	for line := range strings.SplitSeq(lines, "\n") {
		if quoted, is := strings.CutPrefix(line, sourceKey); is {
			r.Source, _ = strconv.Unquote(quoted)
		} else if encoded, is := strings.CutPrefix(line, recipeKey); is {
			r.Recipe, _ = base64.StdEncoding.DecodeString(encoded) // it has a checksum of its own
		}
	}
	return r
}

// imagePath is that of an image in the cache.
var imagePath = regexp.MustCompile(`/[0-9]+/[0-9a-f]{64}/root$`)

// IsCached reports whether a path is that of a container's image in a cache.
func IsCached(path string) bool { return imagePath.MatchString(path) }

// BindsDisk names the disk with the files that a container binds, and its copy among the boot files of a checkpoint.
const BindsDisk = "binds"

// Guest is as much of a guest as an error has to name.
type Guest struct {
	Image, Kernel, Initrd string // paths; Image is that of its first disk
	Binds                 string // the path of the disk with its bound files; empty: it has none
	UserData              string
	InJob                 bool
}

// Of describes a guest on a node.
func Of(spec *api.GuestSpec) Guest {
	g := Guest{
		Kernel: spec.GetKernel(), Initrd: spec.GetInitrd(), UserData: spec.GetCloudInit().GetUserData(),
		InJob: spec.GetJob() != nil,
	}
	if disks := spec.GetDisks(); len(disks) > 0 {
		g.Image = disks[0].GetPath()
		if last := disks[len(disks)-1]; last.GetName() == BindsDisk && IsCached(last.GetPath()) {
			g.Binds = last.GetPath()
		}
	}
	return g
}

// Explain names the remedy if err says that a file of the guest is missing from the cache of containers, or has
// changed there. It returns any other error as it is. args are those of "container refill": a cluster or a checkpoint.
func (g Guest) Explain(err error, args ...string) error {
	named := g.namedIn(err)
	switch {
	case len(named) == 0:
		return err
	case errors.Is(err, fs.ErrNotExist): // its own advice, to copy the file, cannot be followed
		err = fault.New(fault.ClassOf(err), "the cache of containers has lost %s", text.Shown(strings.Join(named, ", ")))
	case !errors.Is(err, syscall.ESTALE) && fault.ClassOf(err) != fault.Mismatch:
		return err
	}
	return fault.WithHint(err, text.Shown(g.remedy(args)))
}

// namedIn returns those of a container's files that an error is about. Errors have crossed several layers, not all of
// which keep more than the text.
func (g Guest) namedIn(err error) []string {
	if err == nil || !IsCached(g.Image) {
		return nil
	}
	paths := []string{g.Image, g.Kernel, g.Initrd}
	if !g.InJob { // only the job itself can refill these
		paths = append(paths, g.Binds)
	}
	return slices.DeleteFunc(paths, func(path string) bool {
		return path == "" || !strings.Contains(err.Error(), path)
	})
}

func (g Guest) remedy(args []string) string {
	source := Parse(g.UserData).Source
	came := "its image came from " + source
	command := append([]string{"fermata", "container", "refill"}, args...)
	if source == "" {
		source, came = "SOURCE", "the SOURCE of its image is not recorded"
		command = append(command, "--from", source)
	}
	if g.InJob { // its user cannot ask the coordinator, and the job makes its own boot files
		command = Restore(source, g.Image)
	}
	return fmt.Sprintf("%s; to bring all back, run `%s`", came, text.Command(command...))
}

// Restore returns the command that brings one image back.
func Restore(source, image string) []string {
	return []string{"fermata", "container", "pull", source, "--restore", image}
}
