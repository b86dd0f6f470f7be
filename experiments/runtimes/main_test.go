package main

import (
	"flag"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

var update = flag.Bool("update", false, "let TestLong_RealRuntimes renew the recorded answers")

// The long tests divide the images among them.
const (
	ofUsers    = "user-*,home-*,workdir-*,etc-*"
	ofPrograms = "entry-*,path-*,plain,scratch,variables-*"
	ofSIFs     = "sif-*"
)

func passes(t *testing.T, args ...string) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs guests")
	}
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Containers)
	if err := run(t.Context(), append(args, "-guest-dir", mustrun.GuestDir(t)), t.Output(), t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_TenImages takes about 2 minutes.
func TestLong_TenImages(t *testing.T) { passes(t, "-quick") }

// TestLong_UsersAsInRuntimes takes about 6 minutes.
func TestLong_UsersAsInRuntimes(t *testing.T) { passes(t, "-images", ofUsers) }

// TestLong_ProgramsAsInRuntimes takes about 6 minutes.
func TestLong_ProgramsAsInRuntimes(t *testing.T) { passes(t, "-images", ofPrograms) }

// TestLong_SIFsAsInRuntimes takes about 9 minutes.
func TestLong_SIFsAsInRuntimes(t *testing.T) { passes(t, "-images", ofSIFs) }

// TestLong_RealRuntimes asks Docker, Podman and Apptainer again. It takes about 15 minutes.
func TestLong_RealRuntimes(t *testing.T) {
	if *update {
		passes(t, "-renew", "answers")
	} else {
		passes(t, "-ask")
	}
}

// records returns the images that match, and their answers by their names.
func records(t *testing.T, patterns string) ([]image, map[string]record) {
	t.Helper()
	images, err := readImages(strings.Split(patterns, ","))
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]record{}
	for _, i := range images {
		if all[i.name], err = recorded(i); err != nil {
			t.Fatal(err)
		}
	}
	return images, all
}

func TestImages_AreAskedAndTested(t *testing.T) {
	images, all := records(t, "*")
	if tested, _ := records(t, ofUsers+","+ofPrograms+","+ofSIFs); len(tested) != len(images) {
		t.Errorf("the long tests run %d of %d images", len(tested), len(images))
	}
	var refused []string
	for _, i := range images {
		for question := range questions(i) {
			if len(all[i.name][question]) == 0 {
				refused = append(refused, i.name+", "+question)
			}
		}
		if _, isQuick := quick[i.name]; isQuick && i.isSIF() && i.config != nil {
			t.Errorf("%s needs Apptainer, which Debian lacks", i.name)
		}
	}
	if want := []string{"home-dangling, " + apptainerUser}; !slices.Equal(refused, want) { // it cannot convert that
		t.Errorf("there is no answer for %q, want only %q", refused, want)
	}
	records(t, strings.Join(slices.Collect(maps.Keys(quick)), ","))
}

// Where Podman is not like Docker, Fermata follows Docker.
func TestPodman_AgreesWithDocker(t *testing.T) {
	known := []string{
		"env.container", "env.TERM", "limit.core", "net.port80", "net.icmp",
		"/etc/resolv.conf", // it has no network here
		"/etc/mtab",        // it keeps the image's
		"user.name",        // it adds an account for a number
		"dir.access",       // it gives the user a working directory that it makes
	}
	images, all := records(t, "*")
	for _, i := range images {
		for docker, podman := range map[string]string{dockerEntry: podmanEntry, dockerCommand: podmanCommand} {
			for _, fact := range all[i.name][docker].unlike(all[i.name][podman]) {
				if !slices.Contains(known, fact) {
					t.Errorf("%s: %q and %q differ in %s", i.name, docker, podman, fact)
				}
			}
		}
	}
}

func TestDifferences_AreThoseOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../docs/container-differences.md")
	if err != nil {
		t.Fatal(err)
	}
	var listed, allowed []string
	for _, item := range regexp.MustCompile(`(?m)^- \*\*(.*?)\*\*`).FindAllStringSubmatch(string(page), -1) {
		listed = append(listed, item[1])
	}
	for _, d := range differences {
		allowed = append(allowed, d.title)
	}
	if !slices.Equal(listed, allowed) {
		t.Errorf("the manual lists\n%q\nbut the comparison allows\n%q", listed, allowed)
	}

	images, all := records(t, "*")
	for _, i := range images {
		for _, w := range allWays {
			_, used := expected(i, w, all[i.name], nil)
			allowed = slices.DeleteFunc(allowed, func(title string) bool { return slices.Contains(used, title) })
		}
	}
	if len(allowed) > 0 {
		t.Errorf("no image shows %q", allowed)
	}
}

// No difference may excuse whatever value a fact has, or a variable of any name.
func TestJudge_FindsEachWrongFact(t *testing.T) {
	images, all := records(t, "variables-dash,sif-app")
	for _, i := range images {
		for _, w := range allWays {
			right, _ := expected(i, w, all[i.name], nil)
			for _, fact := range append(slices.Collect(maps.Keys(right)), "env.stray") {
				got := maps.Clone(right)
				got[fact] = "wrong"
				want, _ := expected(i, w, all[i.name], got)
				if lines := contrast(got, want); len(lines) != 1 || !strings.HasPrefix(lines[0], fact+": got wrong") {
					t.Errorf("%s, %s: a wrong %s gives %q", i.name, w, fact, lines)
				}
			}
		}
	}
}
