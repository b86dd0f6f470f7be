package monitor

import "testing"

func TestLastWords(t *testing.T) {
	const log = "one\nq: warning: two\nthree\n\nfour\nq: warning: five\nsix\nq: Expected vmdescription section, but got 0\n"
	if got := LastWords([]byte(log)); got != "three; four; six" {
		t.Errorf("last words %q, want the last three messages without warnings", got)
	}
	if got := LastWords(nil); got != "" {
		t.Errorf("last words %q of an empty log, want none", got)
	}
}
