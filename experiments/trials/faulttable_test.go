package trials

import (
	"errors"
	"os"
	"strconv"
	"testing"

	"fermata/experiments/labrun"
	"fermata/protocol/injection"
)

// faultRow is a fault, and the way in which guests measure it. measure strikes, and sees the fault end.
type faultRow struct {
	name, fault string // see parseFault and scene.inject
	measure     func(*scene)
}

const (
	onLink  = " guests=STRUCK to=PEER"
	onFlow  = onLink + " one-way protocol=udp port=7001" // witness.AimedPort
	onGuest = " guests=STRUCK"
	onDisk  = onGuest + " disk=first"
)

var faultTable = []faultRow{
	{"partition", "partition" + onLink, cutsBothWays},
	{"partition-one-way", "partition" + onFlow, tenBecome("10", 10)},
	{"partition-foreign-source", "partition protocol=udp" + onLink, cutsByCard},
	{"drop", "drop skip=2 count=3" + onFlow, tenBecome("0-1 5-10", 3)},
	{"drop-probability", "drop probability=50%" + onFlow, dropsSome},
	{"delay", "delay delay=2s jitter=100ms" + onFlow, delays},
	{"hold", "hold" + onFlow, holds},
	{"reorder", "reorder delay=1h skip=1 count=2" + onFlow, tenBecome("0 2 1 4 3 5-10", 2)},
	{"reorder-nothing-overtakes", "reorder delay=1h skip=9" + onFlow, tenBecome("0-10", 0)},
	{"duplicate", "duplicate skip=4 count=2" + onFlow, tenBecome("0-4 4-5 5-10", 2)},
	{"corrupt", "corrupt skip=7 count=2" + onFlow, tenBecome("0-6 7* 8* 9-10", 2)},
	{"bandwidth", "bandwidth rate=5000" + onFlow, throttles},
	{"bandwidth-ample", "bandwidth rate=1GiB" + onFlow, tenBecome("0-10", 0)},

	{"kill", "kill" + onGuest, kills},
	{"reset", "reset" + onGuest, resets},
	{"pause", "pause" + onGuest, pauses},
	{"freeze", "freeze" + onGuest, freezes},
	{"slow", "slow speed=10%" + onGuest, slows},
	{"flip", "flip count=7" + onGuest, flips},
	{"clock", "clock step=-3h" + onGuest, stepsForGood},
	{"clock-cleared", "clock step=3h for=1h" + onGuest, stepsUntilCleared},
	{"clock-expired", "clock step=3h for=3s" + onGuest, stepsForATime},

	// QEMU does not pass on a flush unless a write has succeeded since the last one.
	{"disk-error", "disk-error" + onDisk, diskAnswers("!!!!!!.!!", "......")},
	{"disk-error-reads", "disk-error io=read" + onDisk, diskAnswers("abcdef.!!", "abcdef")},
	{"disk-error-flushes", "disk-error io=flush" + onDisk, diskAnswers("abcdef!ab", "abcdef")},
	{"disk-error-skip-count", "disk-error skip=2 count=3" + onDisk, diskAnswers("ab!!!f.ab", "ab...f")},
	{"disk-error-probability", "disk-error io=write skip=4 count=5 probability=25%" + onDisk, failsSome},
	{"disk-error-two-guests", "disk-error io=write guests=STRUCK,PEER", countsForEachGuest},
	{"disk-stall", "disk-stall io=write" + onDisk, stalls},
	{"disk-slow-iops", "disk-slow iops=5" + onDisk, limitsDisk},
	{"disk-slow-rate", "disk-slow rate=20KiB" + onDisk, limitsDisk},
	{"disk-watch", "disk-watch" + onGuest, onlyWatches},
	{"power-cut", "power-cut" + onGuest, losesUnflushed},
	{"power-cut-after", "power-cut after=10s" + onGuest, losesSinceBeginning},
	{"power-cut-tear-prefix", "power-cut tear=prefix" + onGuest, tears(`^w+o+$`)},
	{"power-cut-tear-writes", "power-cut tear=writes" + onGuest, tears(`^[wo]*ow[wo]*$`)},
	{"power-cut-tear-sectors", "power-cut tear=sectors" + onGuest, tears(`^[wo~]*~[wo~]*$`)},
	{"lose-writes", "lose-writes writes=2,4-5" + onGuest, losesChosen},
}

func TestFaultTable_HasEveryKind(t *testing.T) {
	has := map[string]bool{injection.KillProcess: true} // it needs a container; see TestLong_Container_IsAService
	for _, row := range faultTable {
		f, err := parseFault(row.fault)
		if err != nil {
			t.Errorf("row %s: %v", row.name, err)
		}
		has[f.GetKind()] = true
	}
	for _, kind := range injection.Kinds() {
		if !has[kind.Name] {
			t.Errorf("no row of faultTable measures %s", kind.Name)
		}
	}
}

// TestLong_FaultTable measures each fault from inside Linux guests, with the struck guest and its peer on one node and
// on two. The fault must do what it says and report just that, and a bystander must notice nothing. Each row begins at
// the same checkpoint. It takes about 7 minutes.
func TestLong_FaultTable(t *testing.T) {
	playFaultTable(newRig(t, 2), onOneNode, onTwoNodes)
}

// TestLong_FaultTableWithoutRoot does the same in the lab of an ordinary user, who on most machines has no userfaultfd
// either. It takes about 5 minutes.
func TestLong_FaultTableWithoutRoot(t *testing.T) {
	const user = 61733
	r := newRig(t, 2)
	r.check(errors.Join(os.Chown(r.Dir, user, user), os.Chmod(binaries, 0o755), os.Chmod(r.Fermata, 0o755)))
	id := strconv.Itoa(user)
	r.Prefix = []string{"unshare", "--net", "sh", "-ec", `ip link set lo up; exec "$@"`, "sh",
		labrun.Setpriv, "--reuid", id, "--regid", id, "--clear-groups", "--pdeathsig", "INT", "--"}
	playFaultTable(r, onTwoNodes)
}

// casting gives the other parts to guests, when g1 is struck.
type casting struct{ name, peer, bystander string }

var onOneNode, onTwoNodes = casting{"one-node", "g2", "g3"}, casting{"two-nodes", "g3", "g2"}

func playFaultTable(r *rig, castings ...casting) {
	r.start()
	st := r.bringWitnesses()
	booted := r.checkpoint()
	for _, row := range faultTable {
		for _, c := range castings {
			r.Run(row.name+"/"+c.name, func(t *testing.T) {
				s := &scene{T: t, stage: st, row: row}
				s.play(booted.ID, "g1", c.peer, c.bystander)
			})
		}
	}
}
