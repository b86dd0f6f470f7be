package resets

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// begunAt returns a Tally that has counted since some time.
func begunAt(t *testing.T, at time.Time) *Tally {
	tally := New()
	tally.Begin(filepath.Join(t.TempDir(), "resets"))
	tally.record.Settled = at
	return tally
}

func TestTally_CountsEachBootOnce(t *testing.T) {
	events := map[string]qmp.Event{
		"guest": {Name: "RESET", Data: []byte(`{"guest": true}`)}, "stop": {Name: "STOP"},
		"host": {Name: "RESET", Data: []byte(`{"guest": false}`)}, "cont": {Name: "RESUME"},
	}
	begun := time.Unix(1e9, 0)
	for story, want := range map[string]string{ // each event has its second
		"host -1":          "0 ", // of a rollback, but read late
		"guest 1, guest 2": "1 guest",
		"host 1, guest 2":  "1 host",
		"host 1, host 2":   "2 host",
		"guest 1, guest 2, guest 3, guest 4, guest 5": "3 guest",
		"stop 1, host 9, cont 60, guest 61":           "1 host",
		"stop 1, host 9, cont 60, guest 63":           "2 guest",
		"guest 1, stop 9, cont 60, guest 61":          "2 guest",
	} {
		tally := begunAt(t, begun)
		for step := range strings.SplitSeq(story, ", ") {
			name, second, _ := strings.Cut(step, " ")
			after, _ := time.ParseDuration(second + "s")
			tally.Note(qmp.Event{Name: events[name].Name, Data: events[name].Data, At: begun.Add(after)})
		}
		if r := tally.Count(); fmt.Sprint(r.Count, " ", r.LastCause) != want {
			t.Errorf("%s: %+v, want %s", story, r, want)
		}
	}
	tally := begunAt(t, time.Now().Add(time.Hour))
	if tally.Note(qmp.Event{Name: "RESET", At: time.Now()}); tally.Count().Count != 1 {
		t.Error("a reset does not count after the clock was set back")
	}
}

func TestCatchUp_ReadsBothFormatsOnce(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	text := strings.Repeat("\x00", 3*logBytes) + `
7@999999999.000001:ps2_mouse_reset 0x55
7@1000000010.090001:ps2_mouse_reset 0x55
7@1000000020.000001:qemu_system_shutdown_request reason=6
2001-09-09T01:47:10.000000Z ps2_mouse_reset 0x55
2001-09-09T01:47:10.100000Z ps2_mouse_reset 0x55
`
	if err := os.WriteFile(log, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	first, next := begunAt(t, time.Unix(1e9, 0)), New()
	first.CatchUp(log)
	next.Resume(first.path)
	next.CatchUp(log)
	if r := next.Count(); r.Count != 2 || r.Last.Unix() != 1e9+30 || r.LastCause != vmm.ResetUnknown {
		t.Errorf("%+v, want two resets", r)
	}
}
