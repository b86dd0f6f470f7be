package jobscript

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/results"
)

// TakeNamedFiles also makes inputs of the files in HostDir that are arguments of the command, or values of them.
// Unlike other inputs, such a file is kept if a result replaces it.
func (j *Job) TakeNamedFiles() {
	j.takesNamed = true
	for _, word := range j.Command[1:] {
		if _, value, isOption := strings.Cut(word, "="); isOption && j.leftBehind(word) == nil {
			word = value
		}
		if info := j.leftBehind(word); info != nil && info.Mode().IsRegular() && filepath.IsLocal(word) {
			j.named = append(j.named, word)
		}
	}
}

// leftBehind describes a file of the user's that the guests will not have by this name. It returns nil for other names.
func (j Job) leftBehind(name string) fs.FileInfo {
	info, err := os.Stat(j.onHost(name))
	place := j.placeOf(name)
	isInput := func(input string) bool {
		other := j.placeOf(input)
		return other == "." || isWithin(other, place) || isWithin(place, other)
	}
	switch {
	case err != nil, name == "", filepath.Base(name) == "..", place == ".",
		filepath.IsAbs(name) && !isWithin(j.HostDir, name), // the image's
		filepath.IsLocal(name) && slices.ContainsFunc(j.inputs(), isInput):
		return nil
	}
	return info
}

// mentioned returns what the command seems to name, but the guests do not get: directories, files in a line for a
// shell, and paths that lead elsewhere in a guest.
func (j Job) mentioned() (names []string) {
	separates := func(r rune) bool { return strings.ContainsRune(" \t\n;&|()<>=,`'\"", r) }
	for name := range strings.FieldsFuncSeq(strings.Join(j.Command[1:], " "), separates) {
		if j.leftBehind(name) != nil && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// explainNamedFiles matters because the image may have other files of the same names.
func (j Job) explainNamedFiles() {
	if !j.takesNamed {
		return
	}
	if j.named != nil {
		j.Notice("also copying %s, which the command names", results.Names(j.named))
	}
	if names := j.mentioned(); names != nil {
		j.Notice("the command mentions %s, which the guests do not get from you by that name; --in copies files into "+
			"their working directory", results.Names(names))
	}
}

// namedPlaces returns the places of the inputs that TakeNamedFiles has added.
func (j Job) namedPlaces() (places []string) {
	for _, name := range j.named {
		places = append(places, j.placeOf(name))
	}
	return places
}
