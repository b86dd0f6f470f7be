package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	reference "github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"fermata/protocol/text"
)

// The questions to the real run-times.
const (
	dockerEntry      = "docker entry"
	dockerCommand    = "docker command"
	podmanEntry      = "podman entry"
	podmanCommand    = "podman command"
	apptainerEntry   = "apptainer entry"
	apptainerCommand = "apptainer command"
	apptainerUser    = "apptainer user"
)

// probeLine is the command that replaces an entry point. The options are those of the probe.
func probeLine(label string, options ...string) []string {
	return slices.Concat([]string{"/probe", "-as", label}, options, []string{"--size", "3"})
}

func tag(i image) string { return "localhost/" + i.name + ":1" }

// appFlags are the same for Apptainer and Fermata.
func appFlags(i image) []string {
	if i.app == "" {
		return nil
	}
	return []string{"--app", i.app}
}

// questions returns the command lines for guest.sh. Root's Apptainer has no variables and no home from its host, and
// may write to the image, like a guest. Podman has no network, because the guest has no firewall.
func questions(i image) map[string][]string {
	const apptainer = "/opt/apptainer/bin/apptainer"
	probe, sif := probeLine("command"), append(appFlags(i), "/images/"+i.name+".sif")
	all := map[string][]string{apptainerUser: slices.Concat([]string{"as_user", apptainer, "exec"}, sif, probe)}
	if i.isSIF() {
		root, flags := []string{"env", "-i", "PATH=/usr/bin:/bin", apptainer}, []string{"--no-home", "--writable-tmpfs"}
		all[apptainerEntry] = slices.Concat(root, []string{"run"}, flags, sif)
		all[apptainerCommand] = slices.Concat(root, []string{"exec"}, flags, sif, probe)
		return all
	}
	docker := []string{"docker", "run", "--hostname", "g1"}
	podman := []string{"podman", "run", "--hostname", "g1", "--network", "none"}
	entry, command := []string{tag(i)}, append([]string{"--entrypoint", probe[0], tag(i)}, probe[1:]...)
	all[dockerEntry], all[dockerCommand] = slices.Concat(docker, entry), slices.Concat(docker, command)
	all[podmanEntry], all[podmanCommand] = slices.Concat(podman, entry), slices.Concat(podman, command)
	return all
}

// ask returns the records of images that have been built, by their names, and the versions of the run-times.
func (w workshop) ask(ctx context.Context, images []image) (map[string]record, string, error) {
	script, err := w.prepareQuestions(ctx, images)
	if err != nil {
		return nil, "", err
	}
	console, err := w.inGuest(ctx, script)
	if err != nil {
		return nil, "", err
	}
	parts, records, versions := strings.Split(console, "ask| "), map[string]record{}, ""
	for line := range strings.Lines(parts[0]) {
		if version, is := strings.CutPrefix(line, "version| "); is {
			versions += version
		}
	}
	for _, part := range parts[1:] {
		head, output, _ := strings.Cut(part, "\n")
		name, question, _ := strings.Cut(head, " ")
		if records[name] == nil {
			records[name] = record{}
		}
		answers, _ := probed(output)
		if records[name][question] = (answer{}); len(answers) == 0 {
			w.note("%s: the probe has not run: %s", head, strings.TrimSpace(output))
		}
		for _, only := range answers {
			records[name][question] = only
		}
	}
	return records, versions, nil
}

// prepareQuestions gives the images the forms that the run-times read, and returns the script for the guest.
func (w workshop) prepareQuestions(ctx context.Context, images []image) (string, error) {
	script, layered := "versions\n", map[reference.Reference]v1.Image{}
	for _, i := range images {
		for question, line := range questions(i) {
			script += text.Command(append([]string{"ask", i.name, question}, line...)...) + "\n"
		}
		if i.isSIF() {
			continue
		}
		if err := w.convert(ctx, i); err != nil { // then that question gets no answer
			w.note("%s: %v", i.name, err)
		}
		ref, refErr := reference.NewTag(tag(i))
		content, err := onlyImage(w.layout(i))
		if err := errors.Join(refErr, err); err != nil {
			return "", err
		}
		layered[ref] = content
	}
	if len(layered) == 0 {
		return script, nil
	}
	return "engines\n" + script, tarball.MultiRefWriteToFile(w.dir+"/all.tar", layered)
}

func onlyImage(dir string) (v1.Image, error) {
	index, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		return nil, err
	}
	list, err := index.IndexManifest()
	if err != nil {
		return nil, err
	}
	return index.Image(list.Manifests[0].Digest)
}

// askAgain compares the answers of the real run-times with the recorded ones, or writes them to dir if there is one.
func (w workshop) askAgain(ctx context.Context, images []image, dir string) error {
	records, versions, err := w.ask(ctx, images)
	if err != nil {
		return err
	}
	w.note("the answers are from %s", strings.ReplaceAll(strings.TrimSpace(versions), "\n", "; "))
	for _, i := range images {
		if dir != "" {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, i.name+".txt"), records[i.name].encode(), 0o644))
			continue
		}
		old, readErr := recorded(i)
		err = errors.Join(err, readErr)
		for question := range questions(i) {
			for _, line := range contrast(records[i.name][question], old[question]) {
				err = errors.Join(err, fmt.Errorf("%s, %s: %s", i.name, question, line))
			}
		}
	}
	if dir != "" {
		return errors.Join(err, os.WriteFile(filepath.Join(dir, "VERSIONS"), []byte(versions), 0o644))
	}
	return err
}
