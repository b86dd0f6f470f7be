package main

import (
	"encoding/hex"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"fermata/experiments/walk/internal/image/content"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/protocol/mustrun"
)

// walkFrom takes 100 steps with each of three seeds; one with containers may run out of time first. The logs of a
// seed that fails outlast the test.
func walkFrom(t *testing.T, seed int, more ...string) {
	needInstallation(t)
	args := []string{"-seed", strconv.Itoa(seed), "-seeds", "3", "-steps", "100", "-parallel", "3", "-keep-going"}
	args = append(args, "-for", "8m", "-guest-dir", mustrun.GuestDir(t))
	args = append(args, "-slow", "2") // three labs make two processors a busy machine
	if err := run(t.Context(), append(args, more...), t.Output(), t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_Walk1 takes about 9 minutes.
func TestLong_Walk1(t *testing.T) { walkFrom(t, 1) }

// TestLong_Walk2 takes about 9 minutes.
func TestLong_Walk2(t *testing.T) { walkFrom(t, 4) }

// TestLong_Walk3 takes about 6 minutes.
func TestLong_Walk3(t *testing.T) { walkFrom(t, 7) }

// TestLong_Walk4 takes about 9 minutes.
func TestLong_Walk4(t *testing.T) { walkFrom(t, 10) }

// TestLong_Walk5 takes about 9 minutes.
func TestLong_Walk5(t *testing.T) { walkFrom(t, 13) }

// TestLong_Walk6 takes about 9 minutes.
func TestLong_Walk6(t *testing.T) { walkFrom(t, 16) }

// TestLong_Walk7 takes about 6 minutes.
func TestLong_Walk7(t *testing.T) { walkFrom(t, 19) }

// TestLong_Walk8 takes about 9 minutes.
func TestLong_Walk8(t *testing.T) { walkFrom(t, 22) }

// TestLong_Walk9 takes about 9 minutes.
func TestLong_Walk9(t *testing.T) { walkFrom(t, 25) }

// TestLong_Walk10 takes about 9 minutes.
func TestLong_Walk10(t *testing.T) { walkFrom(t, 28) }

// TestLong_WalkKernelNetwork takes about 9 minutes.
func TestLong_WalkKernelNetwork(t *testing.T) { walkFrom(t, 34, "-with", "kernel-net") }

// TestLong_RepeatedWork calls ordinary checkpoints final ones, which the walk must notice. It takes about 1 minute.
func TestLong_RepeatedWork(t *testing.T) {
	o := prepared(t)
	for _, l := range []lie{
		{model.WrongInstant, "final", "checkpoint",
			`out=$($f checkpoint w -o json); sleep 1; $f cluster stop w >&2; echo "{\"final\": true, ${out#?}"`},
		{model.WrongInstant, "node-drain", "node", `[ $2 = drain ] || exec $f "$@"
			{ $f checkpoint w; sleep 1; $f rollback w; } >&2; echo '{"clusters": [{"name": "w", "final": true}]}'`},
	} {
		t.Run(l.step, func(t *testing.T) { l.wantFound(t, o) })
	}
}

// TestLong_WalkJob has a job that is saved, and one that is killed. It takes about 5 minutes.
func TestLong_WalkJob(t *testing.T) { walkJobs(t, "job") }

// TestLong_WalkOwnJob has the same without an installation. It takes about 4 minutes.
func TestLong_WalkOwnJob(t *testing.T) { walkJobs(t, "own-job") }

// TestLong_WalkConsoleJob has two jobs whose output is their consoles. It takes about 2 minutes.
func TestLong_WalkConsoleJob(t *testing.T) {
	cfg := prepared(t, "-seed", containerSeed).nth(0)
	cfg.Script = []plan.Move{{Step: "console-job", Seed: 0}, {Step: "console-job", Seed: 4}}
	out, err := walkSeed(t.Context(), cfg, t.Output())
	if err != nil || out.Finding != nil {
		t.Fatalf("found %v, %v", out.Finding, err)
	}
	if ways := out.Tally.Seen["ways to replace the guests of jobs"]; ways["restart"] != 1 || ways["rollback"] != 1 {
		t.Errorf("the guests were replaced by %v", ways)
	}
}

func walkJobs(t *testing.T, step string) {
	cfg := prepared(t, "-seed", containerSeed).nth(0)
	cfg.Script = []plan.Move{{Step: step, Seed: 4}, {Step: step, Seed: 0}}
	out, err := walkSeed(t.Context(), cfg, t.Output())
	if err != nil || out.Finding != nil {
		t.Fatalf("found %v, %v", out.Finding, err)
	}
	if ends := out.Tally.Seen["first attempts of jobs"]; ends["saved"] != 1 || ends["killed"] != 1 {
		t.Errorf("the first attempts were %v", ends)
	}
}

// TestLong_WrongContainers harms a container's files, which its guests must notice. It takes about 1 minute.
func TestLong_WrongContainers(t *testing.T) {
	o := prepared(t, "-seed", containerSeed)
	page := make([]byte, 16)
	content.Fill(page, content.FixedSeed(1, 1, 5))
	pattern := regexp.MustCompile("..").ReplaceAllString(hex.EncodeToString(page), `\x$0`)
	for what, harm := range map[string]string{
		// The guests have this page in memory, so only a read from the disk shows it.
		"image": `root=$(find /run/lock/containers -name root)
			at=$(LC_ALL=C grep -obaP '` + pattern + `' $root | cut -d: -f1)
			echo harm | dd of=$root conv=notrunc bs=1 seek=$at`,
		"file": `$f exec w/g2 -- 'echo harm | dd of=/state/1 conv=notrunc'`,
	} {
		t.Run(what, func(t *testing.T) {
			l := lie{model.WrongData, "rollback", "rollback", `$f "$@" --lazy=false; ` + harm + " >&2"}
			if found := l.find(t, o); !strings.Contains(found, "has a wrong "+what) {
				t.Errorf("found %q, want a wrong %s", found, what)
			}
		})
	}
}

// TestLong_WalkCampaigns favours the steps that are rare because they are slow. It takes about 5 minutes.
func TestLong_WalkCampaigns(t *testing.T) {
	needInstallation(t)
	args := strings.Fields("-seed 31 -seeds 3 -steps 25 -parallel 3 -keep-going -slow 2 " +
		"-favour campaign-run,campaign-explore,campaign-crashes,campaign-clean,inject-freeze,lose-writes")
	if err := run(t.Context(), args, t.Output(), t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_WrongCampaigns changes what campaigns and a freeze do, which the walk must notice. It takes about 1 minute.
func TestLong_WrongCampaigns(t *testing.T) {
	o := prepared(t)
	for name, l := range map[string]lie{
		"verdict": {model.WrongVerdict, "campaign-run", "campaign", `sed -i 's/test ! -e/test -e/' $3; exec $f "$@"`},
		"budget": {model.Leak, "campaign-explore", "campaign",
			`[ $2 = clean ] || sed -i 's/checkpoints: ./checkpoints: 9/' $3; exec $f "$@"`},
		"freeze": {model.WrongVerdict, "inject-freeze", "inject",
			`[ $3 = freeze ] || exec $f "$@"; shift 3; exec $f inject w delay --delay 1ms "$@"`},
		"clean": {model.Leak, "campaign-explore", "campaign", `[ $2 = clean ] || exec $f "$@"; rm -r $4`},
	} {
		t.Run(name, func(t *testing.T) { l.wantFound(t, o) })
	}
}
