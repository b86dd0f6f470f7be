package harness_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/container/imagetest"
)

const failed, inconclusive = 20, 21

const (
	sdk = "$ANTITHESIS_OUTPUT_DIR/sdk.jsonl"
	// The count that is left need not be 0: a driver can outlast the server's reboot, and add again.
	lost = `fail check "no acknowledged addition is lost" in client: the assertion was false at .*main.go:\d+` +
		`.*"left":\d+,"right":[1-9]`
	last = `fail check "last words" in server: unreachable code`
)

// cluster begins a campaign. Each guest is its name, a space, and the keys of its container.
func cluster(guests ...string) string {
	text := "confirm: 0\nduration: 1s\nspec:\n  name: counter\n  guests:\n"
	for _, g := range guests {
		name, keys, _ := strings.Cut(g, " ")
		text += fmt.Sprintf("    - {name: %s, memory: 192MiB, accel: tcg, cmdline: mitigations=off, container: {%s}}\n",
			name, keys)
	}
	return text
}

// alone has one guest, which runs a script before its server.
func alone(image, script string) string {
	return cluster(fmt.Sprintf("server image: %q, command: [sh, -c, '%s; /idle & exec /serve']", image, script))
}

// say returns a command that reports an assertion without an SDK.
func say(kind, message string, hit bool) string {
	return fmt.Sprintf(`echo '{"antithesis_assert":{"message":%q,"assert_type":%q,"hit":%v,"must_hit":true,`+
		`"condition":true}}' >%s`, message, kind, hit, sdk)
}

func TestCampaign_JudgesByAssertionsAndTestCommands(t *testing.T) {
	r := newRig(t)
	image := r.image("a", "t/parallel_driver_add", "t/finally_audit", "t/helper_x=exit 1",
		"t/first_once=mkdir /once && "+say("always", "dead code", false),
		"t/anytime_look=test -e /once && ! cat /spoilt 2>/dev/null")
	got := r.campaign(t, "run", alone(image, ":")+`antithesis: {parallel: 1}
plans:
  - faults: [{kind: pause, guests: server, for: 100ms}]
  - faults: [{guests: server, run: 'echo "{\"antithesis_as" >>`+sdk+`'}]
  - faults: [{guests: server, run: echo oh >/spoilt}]
  - faults: [{guests: server, run: '/violate; echo o >/proc/sysrq-trigger'}]
`)
	got.want(t, failed, "pass", "inconclusive .* is no message of an SDK",
		`fail check "t/anytime_look" in server: it has ended with status 1, after it printed "oh"`, last)
	// The server has reported its Sometimes only once, before the checkpoint.
	want := []string{`a case of "the server recovers"`, `a test of "dead code"`}
	if !slices.Equal(got.Gaps(), want) || got.Goals[`a case of "the server starts afresh"`] != 4 {
		t.Errorf("gaps %q of %v, want %q", got.Gaps(), got.Goals, want)
	}
	junit, err := os.ReadFile(filepath.Join(got.Directory, "junit.xml"))
	if !strings.Contains(string(junit), "last words") {
		t.Errorf("%s, %v", junit, err)
	}
}

// It takes about 10 minutes.
func TestLong_Antithesis(t *testing.T) {
	r := newRig(t)
	plain, client := r.image("plain"), r.image("client", "t/parallel_driver_add", "t/eventually_audit")
	counter := func(bug string) string {
		return cluster(fmt.Sprintf("server image: %q, command: [/serve], env: {BUG: %q}", plain, bug),
			fmt.Sprintf("client image: %q, command: [/idle], user: '1000'", client)) + "antithesis: true\n"
	}
	// A fault with "when" waits only while a load runs.
	const cut = "{kind: power-cut, guests: server, when: ^added, for: 500ms}"
	const added = "load: [{in: client, expect: ^added}]\n"

	t.Run("correct", func(t *testing.T) {
		r.campaign(t, "run", counter("no")+added+`plans:
  - faults: [`+cut+`]
  - faults: [{kind: power-cut, guests: client, when: ^added, for: 500ms}]
  - faults: [{kind: kill-process, guests: client, when: ^added, for: 500ms}]
  - faults: [{guests: client, when: ^added, run: 'until killall -9 parallel_driver_add; do sleep 0.1; done'}]
`).want(t, 0, "pass", "pass", "pass", "pass")
	})
	t.Run("compose", func(t *testing.T) {
		got := r.campaign(t, "run", fmt.Sprintf(`services:
  server: {image: %q, entrypoint: /serve, environment: [BUG=yes]}
  client: {image: %q, entrypoint: /idle, depends_on: [server], read_only: true}
`, plain, client), "--fail-fast")
		if got.status != failed || got.Control.Passed != 1 || !strings.Contains(got.said, "addition is lost") {
			t.Errorf("status %d, %+v", got.status, got.Plans)
		}
	})
	t.Run("shrink", func(t *testing.T) {
		got := r.campaign(t, "run", counter("yes")+added+
			"control: true\nplans: [{faults: [{kind: pause, guests: client, for: 100ms}, "+cut+"]}]")
		got.want(t, failed, "pass", lost)
		var shrunk outcome.Shrunk
		imagetest.Must(t, r.lab.Command(t.Context(), t.Output(), &shrunk,
			"campaign", "shrink", got.Directory, "--tries", "1", "--budget", "4", "-o", "json"))
		if len(shrunk.Plan.Faults) != 1 || shrunk.Check != "no acknowledged addition is lost" {
			t.Errorf("%+v", shrunk)
		}
	})
	t.Run("last words", func(t *testing.T) {
		image := r.image("words", "t/serial_driver_x=sleep 1; test ! -e /dev/shm/now || /violate and-reset",
			"t/eventually_audit")
		r.campaign(t, "run", alone(image, ":")+`antithesis: true
plans:
  - faults: [{guests: server, run: 'yes chatter >/dev/console 2>&1 & touch /dev/shm/now'}]
  - faults: [{guests: server, run: /violate}, {kind: power-cut, guests: server, for: 500ms}]
  - faults: [{guests: server, run: /violate}, {kind: kill, guests: server, for: 500ms}]
`).want(t, failed, last, last, last)
	})
	t.Run("before the checkpoint", func(t *testing.T) {
		r.campaign(t, "run", alone(client, "! mkdir /once || env -u ANTITHESIS_OUTPUT_DIR /violate")+
			"antithesis: true\nplans: [{faults: [{kind: reset, guests: server}]}]", "--branches", "1").want(t, failed, last)
	})
	t.Run("killed singleton", func(t *testing.T) {
		image := r.image("single", "t/singleton_driver_x=mkdir /once && echo begun && sleep 1d", "t/finally_x=exit 1")
		r.campaign(t, "run", alone(image, ":")+`antithesis: true
load: [{expect: ^begun}]
plans: [{faults: [{kind: kill-process, guests: server, when: ^begun, for: 500ms}]}]
`).want(t, inconclusive, "inconclusive .*t/finally_x cannot run, because a fault has killed a driver")
	})
	t.Run("overdue healing", func(t *testing.T) {
		r.campaign(t, "run", alone(r.image("early", "t/serial_driver_x=:", "t/eventually_x=exit 1"), ":")+`antithesis: true
heal: [{host: 'false', timeout: 1s}]
plans: [{}]
`).want(t, inconclusive, "inconclusive healing step")
	})
	t.Run("a driver that only waits", func(t *testing.T) {
		image := r.image("waits", "t/singleton_driver_x=setsid sh -c 'echo $$ >/child; echo begun; sleep 1d' & wait",
			"t/eventually_x=! kill -0 $(cat /child)")
		r.campaign(t, "run", cluster(fmt.Sprintf("server image: %q, command: [sleep, 1d]", image))+`antithesis: true
setup: [{run: 'echo "{\"antithesis_setup\":{\"status\":\"complete\"}}" >>`+sdk+`'}]
load: [{expect: ^begun}]
plans:
  - faults: [{kind: kill-process, guests: server, when: ^begun, for: 500ms}]
  - faults: [{guests: server, when: ^begun, run: 'kill -9 $(cut -d" " -f4 /proc/$(cat /child)/stat)'}]
`).want(t, inconclusive, "inconclusive no driver has run", "inconclusive no driver has run")
	})
	t.Run("explore", func(t *testing.T) {
		image := r.image("steps", "t/first_x=mkdir /steps", "t/eventually_x=rm -r /steps",
			"t/serial_driver_x=sleep 0.2; n=$(ls /steps | wc -l); case $n in 1) "+say("sometimes", "one", true)+
				";; 2) "+say("sometimes", "two", true)+";; 3) /violate; esac; touch /seen$n")
		got := r.campaign(t, "explore", alone(image, ":")+`antithesis: true
draw:
  plans: 20
  faults: 1
  from:
    - {guests: server, at: 1ms, run: 'mktemp -p /steps; until test -e /seen$(ls /steps | wc -l); do sleep 0.2; done'}
`)
		if got.status != failed || len(got.Tree) != 3 || !slices.Equal(got.Tree[1].News, []string{"server: two"}) ||
			!strings.Contains(got.Tree[2].News[0], "last words") {
			t.Errorf("status %d, %+v", got.status, got.Tree)
		}
	})
	t.Run("refusals", func(t *testing.T) {
		for want, text := range map[string]string{
			"no image has test commands": alone(plain, ":"),
			"libvoidstar.so; remove it":  alone(client, "mkdir -p /usr/lib; touch /usr/lib/libvoidstar.so"),
			"reported setup_complete":    alone(client, "sleep 1d"),
		} {
			got := r.campaign(t, "run", text+"ready: [{run: sleep 1}]\nantithesis: {timeout: 15s}\nplans: [{}]")
			if got.status == 0 || !strings.Contains(got.said, want) {
				t.Errorf("status %d, want %q", got.status, want)
			}
		}
	})
}
