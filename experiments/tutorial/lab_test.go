package tutorial

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/deb"
	"fermata/experiments/internal/containers"
	"fermata/experiments/internal/world"
	"fermata/protocol/fault"
)

const (
	starting = `^fermata: starting a lab of your own in the background; "fermata lab stop" ends it$`
	upBox    = `fermata up box --container "$IMAGE" --memory 128MiB --accel tcg -- sleep infinity`
	killLab  = `kill -9 $(fermata lab status -o json | sed -n 's/.*"pid": \([0-9]*\).*/\1/p')`
)

// smallImage returns the variable IMAGE with an image that has only BusyBox.
func (w *workstation) smallImage() string {
	check, tree := terminal{T: w.T}.check, w.TempDir()
	_, err := deb.Output(w.Context(), tree, "sh", "-ec",
		"chmod 755 .; install -D /bin/busybox bin/busybox; ln -s busybox bin/sh; ln -s busybox bin/sleep")
	check(err)
	image := filepath.Join(w.site, "small")
	check(containers.Write(w.Context(), image, v1.Config{Cmd: []string{"sh"}}, tree))
	return "IMAGE=" + image
}

// refused runs a command that must fail with a class, and say all patterns.
func (t terminal) refused(class fault.Class, line string, patterns ...string) {
	t.Helper()
	t.wantIn(t.runFor(class.ExitCode(), line+" 2>&1"), patterns...)
}

type labStatus struct {
	State    string `json:"state"`
	LocalDir string `json:"local_dir"`
	PID      int    `json:"pid"`
	Nodes    int    `json:"nodes"`
}

func (t terminal) lab(verb string) (s labStatus) {
	t.Helper()
	t.check(json.Unmarshal([]byte(t.run("fermata lab "+verb+" -o json")), &s))
	return s
}

func TestOwnLab(t *testing.T) {
	w := newWorkstation(t, world.Config{})
	term := w.login(alice)
	term.env = append(term.env, w.smallImage())

	// Neither reading nor a coordinator that does not answer starts a lab, and root has none.
	term.refused(fault.Invalid, "fermata cluster list", `no coordinator: .*"fermata lab start"`)
	term.refused(fault.Invalid, "fermata repo stats", `no repository: .*"fermata lab start"`)
	term.refused(fault.Unavailable, "FERMATA_COORDINATOR=unix:$HOME/dead fermata restart box --plaintext")
	term.refused(fault.Invalid, "FERMATA_CERTS=$HOME fermata restart box", `no coordinator: .*operator.yaml$`)
	term.refused(fault.Invalid, "fermata lab start --nodes 101", `--nodes 101: want 1 to 100`)
	term.refused(fault.Denied, "echo '{name: b, networks: [{name: wan, uplink: office}], guests: [{name: g, "+
		"memory: 128MiB, container: {image: $IMAGE}}]}' | fermata up -f -", `network wan needs the bridge office`)
	term.wantIn(term.run("ls -A"), `\A\z`)
	w.login(0).refused(fault.Invalid, "fermata restart box", `no coordinator: .*operator.yaml$`)

	// Two commands get one lab.
	said := term.run("fermata lab start 2>&1 >/dev/null & " + upBox + " 2>&1; wait $!")
	if n := len(regexp.MustCompile("(?m)"+starting).FindAllString(said, -1)); n != 1 {
		t.Errorf("%d commands say that they start a lab", n)
	}
	term.wantIn(said, `its guests are emulated`)
	term.run("fermata exec box -- 'echo saved >/dev/shm/state'; fermata checkpoint box")
	term.wantIn(term.run("fermata exec box -- rm /dev/shm/state; fermata rollback box; "+
		"fermata exec box -- cat /dev/shm/state"), `saved$`)
	term.wantIn(term.run("fermata cluster show box -o json; cat /proc/sys/vm/unprivileged_userfaultfd"),
		`pause_budget: 1h|^1$`)

	// A lab that runs is not used in the place of another, either.
	term.refused(fault.Unavailable, "FERMATA_COORDINATOR=unix:$HOME/dead fermata cluster list --plaintext")
	term.refused(fault.Exists, "fermata lab start --nodes 3", `other settings`)
	term.refused(fault.Busy, "fermata lab stop", `ends the guests of box.*--yes`)
	term.wantIn(term.run("fermata cluster list"), `^box +running`)
	if s := term.lab("stop --yes"); s.State != "stopped" {
		t.Errorf("after the stop: %+v", s)
	}
	term.wantNothingLeft()
	term.refused(fault.Unavailable, "fermata cluster list", `not running; .*"fermata lab start"`)
	term.wantIn(term.run("fermata repo stats"), `^box@2 `)

	term.wantIn(term.run("fermata lab start; fermata cluster list"), `^box +stopped`)
	term.wantIn(term.run("fermata restart box; fermata exec box -- cat /dev/shm/state"), `saved$`)
	term.run(killLab)
	term.wantNoProcess()
	term.lab("stop")
	term.wantNothingLeft()

	// What another user could have made is refused, also by commands that read.
	term.check(os.Chown(term.dir+"/.fermata/lab", bob, bob))
	for _, command := range []string{"lab start", "cluster list", "repo stats"} {
		term.refused(fault.Denied, "fermata "+command, `must be a directory of yours`)
	}
	term.refused(fault.Denied, "fermata lab --dir /dev/shm", `is not yours alone`)
	term.refused(fault.Invalid, "fermata lab --dir lab --bridge b --fabric-plaintext --coordinators 2",
		`--bridge needs root`, `--fabric-plaintext needs root`, `--coordinators needs root`)
}

// TestLong_OwnLab follows docs/lab.md. Then it tries two users, a killed lab, a reboot, a directory that is too deep
// for a socket, NAT and a stored image. It takes about 2 minutes.
func TestLong_OwnLab(t *testing.T) {
	served := t.TempDir()
	terminal{T: t}.check(os.WriteFile(served+"/page", []byte("outside\n"), 0o644))
	w := newWorkstation(t, world.Config{Dir: served, Names: []string{"mirror.test"}})
	a, b, image := w.login(alice), w.login(bob), w.smallImage()
	deep := filepath.Join(b.dir, strings.Repeat("deep", 30))
	a.env, b.env = append(a.env, image), append(b.env, image, "FERMATA_PRIVATE_DIR="+deep)

	// A lab that cannot start says why.
	b.refused(fault.Unavailable, "PATH="+w.site+" fermata lab start --nodes 1", `agent of n1 cannot start: .*qemu`)
	local := b.lab("status").LocalDir
	if !strings.HasPrefix(local, "/var/tmp/fermata-lab-") {
		t.Fatalf("the local directory is %s", local)
	}
	t.Cleanup(func() { b.check(os.RemoveAll(local)) })
	b.wantNothingLeft()

	// Bob's lab runs while Alice follows the page, with a cluster of the same name.
	b.run("yes data | head -c 1M >disk.raw || true; fermata image add data disk.raw --format raw")
	b.run(`fermata up -f - <<-END
		name: box
		networks: [{name: lan, gateway: {nat: true}, outside: allow}]
		guests: [{name: g1, memory: 128MiB, accel: tcg, nics: [{network: lan}], disks: [{name: data, image: data}],
		  container: {image: $IMAGE, command: [sleep, infinity]}}]
		END`)
	b.wantIn(b.run("fermata exec box -- 'wget -qO- http://mirror.test/page | tee /dev/shm/state; head -n1 /dev/vdc'"),
		`outside$`, `data$`)
	b.runFor(1, "fermata exec box/g1 -- wget -qO- http://"+world.Host+"/page")
	b.run("fermata checkpoint box")
	a.follow(strings.Split(contents(t, "../../docs/lab.md"), "\n## A lab in the foreground\n")[0], map[string]func(string){
		"fermata lab status": func(out string) { a.wantIn(out, `^state: +running$`, `^active clusters: +box$`) },
		"fermata restart":    func(out string) { a.wantIn(out, `^restarted from box@2 `) },
		"fermata lab start":  func(out string) { a.wantIn(out, `^nodes: +1$`, `^memory of each: +4 GiB$`) },
	})
	const state = "fermata exec box -- cat /dev/shm/state"
	b.wantIn(b.run(state), `outside$`)
	a.wantIn(a.run("find "+deep+" "+local+" /dev/shm/fermata-* -prune -readable ! -uid $(id -u)"), `\A\z`)
	port := regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(contents(t, deep+"/lab/coordinator/coordinator.yaml"))
	a.refused(fault.Denied, "fermata cluster list --lab ~/.fermata/lab --coordinator "+port)

	// Guests that have lost all their daemons end when the next lab starts.
	b.run(`for p in /proc/[0-9]*; do [ ! -O $p ] || [ ! $p/exe -ef ` + w.site + `/fermata ] || all+=" ${p#/proc/}"; done
		kill -STOP $all; kill -9 $all`)
	b.wantIn(b.run(daemons), `qemu`)
	b.wantIn(b.run("fermata restart box 2>&1; "+state), starting, `outside$`)
	b.wantIn(b.run(daemons+" | grep -c qemu; find /dev/shm -maxdepth 1 -uid $(id -u) | wc -l"), `\A1\n1\n\z`)

	w.powerOff()
	w.boot()
	if s := a.lab("status"); s.State != "stopped" {
		t.Errorf("after a reboot: %+v", s)
	}
	if s := a.lab("start"); s.Nodes != 1 {
		t.Errorf("the lab has forgotten its size: %+v", s)
	}
	a.lab("stop")
	b.wantIn(b.run("fermata lab start; fermata cluster list; fermata restart box; "+state), `^box +ended`, `outside$`)
	b.lab("stop --yes")

	// Another user takes the name of a local directory that has been purged. The checkpoints are enough.
	b.check(os.Chown(local, alice, alice))
	b.check(os.Chmod(local, 0o777))
	again := b.lab("start").LocalDir
	t.Cleanup(func() { b.check(os.RemoveAll(again)) })
	if again == local {
		t.Errorf("the lab uses %s, which belongs to another user", local)
	}
	b.wantIn(b.run("fermata restart box; "+state), `outside$`)
	b.lab("stop --yes")
	b.wantNothingLeft()

	// A lab in the foreground runs beside that in the background.
	a.lab("start")
	a.wantIn(a.run(`fermata lab --dir lab --metrics 2>said &
		until grep -q "is running" said; do kill -0 $!; sleep 0.1; done
		fermata node list --lab lab; kill $!; wait $!; cat said lab/prometheus.yml`),
		`^n2 +alive`, `web page is at http://127`, `- 127\.0\.0\.1:\d+$`)
	a.wantIn(a.run("fermata cluster list; fermata lab stop"), `^box `)
	a.wantNothingLeft()
}
