package tutorial

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/experiments/guests"
	"fermata/experiments/internal/world"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// newCloudTerminal has the cloud image in its directory, and a lab whose outside has only a mirror.
func newCloudTerminal(t *testing.T) terminal {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Site, mustrun.SSH, mustrun.Tools)
	check := terminal{T: t}.check
	image, mirror, err := guests.StockImage(t.Context(), mustrun.GuestDir(t))
	check(err)
	outside, err := world.New(world.Config{Dir: mirror, Names: []string{guests.MirrorName}})
	check(err)
	t.Cleanup(func() { check(outside.Close()) })
	term, _ := newTerminal(t, 4, func(l *labrun.Lab) {
		l.Prefix, l.Args = append(outside.Prefix(), l.Prefix...), append(l.Args, "--nat")
	})
	check(os.Symlink(image, filepath.Join(term.dir, "debian-12-genericcloud-amd64.qcow2")))
	return term
}

// cloudHeading divides the tutorial into its two parts.
const cloudHeading = "\n## Boot a cloud image\n"

func parts(t *testing.T) (first, second string) {
	first, second, found := strings.Cut(contents(t, "../../docs/tutorial.md"), cloudHeading)
	if !found {
		t.Fatalf("want the heading %q", cloudHeading)
	}
	return first, second
}

// followOnTwoNodes follows a part whose guests begin on n1 and n2, so that a restart on n3 and n4 moves both.
func (t terminal) followOnTwoNodes(part string, checks map[string]func(out string)) {
	t.run("fermata node cordon n3; fermata node cordon n4")
	further := checks["fermata up"]
	checks["fermata up"] = func(out string) {
		t.wantIn(out, `^g1 +n[12] +running`, `^g2 +n[12] +running`)
		t.run("fermata node uncordon n3; fermata node uncordon n4")
		if further != nil {
			further(out)
		}
	}
	t.follow(part, checks)
	t.wantNoClusters()
}

// TestLong_TutorialOfContainers runs the first part of the tutorial, with an image of Debian's packages. It takes about
// 2 minutes.
func TestLong_TutorialOfContainers(t *testing.T) {
	w := newWorkstation(t, world.Config{})
	term := w.login(alice)
	term.env = append(term.env, "IMAGE="+w.install(term.debianImage()))
	part, _ := parts(t)
	var pid string
	term.follow(part, map[string]func(string){
		"fermata up":                func(out string) { term.wantIn(out, `^g1 +n1 +running`, `^g2 +n2 +running`) },
		"fermata exec":              func(out string) { term.wantIn(out, `g1\W+g1$`, `g2\W+g2$`) },
		"fermata ssh box/g1 'nohup": func(out string) { pid = strings.TrimSpace(out) },
		"fermata restart":           func(out string) { term.wantIn(out, `^g1 +n2 `, `^g2 +n1 `) },
		"fermata ssh box/g1 'grep":  func(out string) { term.wantIn(out, `^/proc/`+pid+`/comm$`, `^step$`) },
	})
	term.wantNoClusters()
}

// TestLong_Tutorial runs the second part, moves its guests as the first does, and then boots the image that it saves.
// It takes about 12 minutes.
func TestLong_Tutorial(t *testing.T) {
	term := newCloudTerminal(t)
	first, part := parts(t)
	term.run(regexp.MustCompile(`printf .*`).FindString(first))
	var keys string
	term.followOnTwoNodes(part, map[string]func(string){
		"fermata up": func(string) {
			checkAccounts(term)
			term.wantIn(term.run("fermata ssh sim/g2 'command -v rsync || networkctl --no-legend'"), `eth0 +ether +routable`)
		},
		"ssh -F": func(out string) { term.wantIn(out, `^g2$`) },
		"rsync": func(string) {
			term.run("cmp solver fetched/solver && test -x fetched/solver")
			move(term)
		},
		"fermata image save": func(string) { // the file was only in the guest's cache
			term.wantIn(term.run("fermata image export solver disk.raw --format raw && "+
				"debugfs -R 'cat /opt/cached' 'disk.raw?offset=10485760' && rm disk.raw"), `^fresh$`)
			keys = clusterKeys(term)
		},
	})
	bootAgain(term, keys)
}

// move restarts the guests of the cloud image on other nodes, while a program runs.
func move(t terminal) {
	const pidOfSolver = "fermata ssh sim/g1 pidof -x solver"
	t.run("fermata ssh sim/g1 'nohup /opt/solver >/run/steps 2>&1 </dev/null &'")
	solver := t.run(pidOfSolver)
	t.run("fermata checkpoint sim; fermata ssh sim/g2 touch /run/late")
	t.run("fermata cluster stop sim; fermata restart sim --on g1=n3,g2=n4")
	t.wantIn(t.run("fermata cluster show sim"), `^g1 +n3 +running`, `^g2 +n4 +running`)
	t.run("ssh -F sim.config g1.sim ssh g2 test ! -e /run/late")
	t.wantIn(t.run("fermata ssh sim/g1 tail -n 1 /run/steps"), `^step$`)
	t.wantIn(t.run(pidOfSolver), `\b(`+strings.Join(strings.Fields(solver), "|")+`)\b`) // also its children of the moment
	t.wantIn(t.run("fermata ssh sim/g1 'echo fresh >/opt/cached; ls /sys/bus/acpi/devices'"), "QEMUVGID")
}
