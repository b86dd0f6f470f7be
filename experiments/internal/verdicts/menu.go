package verdicts

// program is a way in which the ledger stores a number.
type program struct {
	way    string
	breaks []string // the kinds of faults that trigger its bug
	racy   bool     // others may do so, too
}

var (
	correct = program{way: "correct"}
	planted = []program{
		{way: "memory", breaks: []string{"kill-process", "kill", "reset", "power-cut"}},
		{way: "cached", breaks: []string{"kill", "reset", "power-cut"}},
		{way: "unflushed", breaks: []string{"power-cut"}},
		{way: "careless", breaks: []string{"disk-error"}},
		{way: "fragile", breaks: []string{"disk-error"}},
		{way: "hasty", breaks: []string{"partition", "drop"}, racy: true},
	}
)

// The parts of a fault's keys. The campaign's own seed chooses from the ranges.
const (
	aimed = `when: "^acked 3$", at: 0s..200ms`
	brief = "guests: server, for: 1ms..500ms, " + aimed
	felt  = "guests: server, for: 700ms..1200ms, " + aimed // so long that a request meets it
)

// faults has the keys of each kind.
var faults = map[string]string{
	"kill-process": brief, "kill": brief, "power-cut": brief, "pause": brief, "freeze": brief,
	"reset": "guests: server, " + aimed, "slow": "speed: 30%, " + brief,
	"partition": felt, "drop": felt, "hold": felt, "duplicate": felt, "delay": "delay: 5ms..50ms, " + felt,
	"disk-error": "io: write, " + felt, "disk-stall": felt,
}

var (
	// mild kinds take no time to heal, and hit whatever the program does.
	mild = []string{"pause", "freeze", "slow", "partition", "drop", "hold", "duplicate", "delay"}
	// onDisk kinds hit only a program that writes to the disk.
	onDisk = []string{"disk-error", "disk-stall"}
)

// form is one way to write a part of a campaign's file.
type form struct{ name, text string }

const (
	inClient = "$PROGRAM exec $FERMATA_CLUSTER/client --"
	detached = "setsid ledger load $WAY >/dev/console 2>&1 </dev/null &"
	atWork   = `{in: client, expect: "^acked 3$"}`
)

var loads = []form{
	{"typed", `{in: client, type: ledger load $WAY, expect: "^acked 3$"}`},
	{"run", `{in: client, run: "` + detached + ` sleep 1"}, ` + atWork},
	{"host", `{host: "` + inClient + ` '` + detached + ` sleep 1'"}, ` + atWork},
}

var checks = []form{
	{"run", `{in: client, run: ledger audit}`},
	{"piped", `{in: client, run: ledger audit | cat; true}`},
	{"host", `{host: ` + inClient + ` ledger audit}`},
	{"typed", `{in: client, type: ledger audit && echo SOUND || echo BROKEN, expect: SOUND, forbid: "BROKEN$"}`},
}

// copiedCheck runs a script that a crash would empty or remove, if "fermata cp" had not flushed it.
var copiedCheck = form{"copied", `{in: server, run: sh ` + ScriptPath + ` | grep sound}`}

// deadLoads never start.
var deadLoads = []form{
	{"missing", `{in: client, run: leger load $WAY}`},
	{"misused", `{in: client, run: ledger laod $WAY}`},
	{"host", `{host: ./ledger load $WAY}`},
	{"echoed", `{in: client, type: leger load && echo acked 3, expect: acked 3, timeout: 2s}`},
}

// blindChecks cannot fail. One that merely succeeds is not among them, because nobody can tell it from a real one.
var blindChecks = []form{
	{"missing", `{in: client, run: leger audit}`},
	{"undecided", `{in: client, run: ledger audit || true; exit 125}`},
	{"endless", `{in: client, run: sleep 600; ledger audit, timeout: 1s}`},
	{"echoed", `{in: client, type: leger audit && echo SOUND, expect: SOUND, timeout: 2s}`},
	{"nowhere", `{in: nobody, run: ledger audit}`},
}

// misses are plans that do not strike.
var misses = []form{
	{"failed", `{host: exit 1, ` + aimed + `}`},
	{"unfelt", `{kind: drop, protocol: tcp, port: 9, ` + felt + `}`},
	{"unseen", `{kind: kill, guests: server, when: "^never$", for: 1s}`},
}

// mishaps are plans in which a part of Fermata fails, so that the server never comes back. The first ends the QEMU,
// and the second keeps the container's init from mounting its disk.
var mishaps = []form{
	{"qemu", `{host: "$END_QEMU", ` + aimed + `}`},
	{"init", `{kind: disk-error, guests: server, for: 3m, ` + aimed + `}, {kind: kill, ` + brief + `}`},
}
