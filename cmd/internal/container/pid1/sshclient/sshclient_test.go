package sshclient

import (
	"errors"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	for line, want := range map[string]request{
		"-x g2 orted -mca a b":                      {host: "g2", command: "orted -mca a b"},
		"-oBatchMode=yes -qnl app g2 -p 22 -- -cmd": {user: "app", host: "g2", command: "-cmd", noInput: true},
		"root@g2":          {user: "root", host: "g2", terminal: true},
		"-T g2":            {host: "g2"},
		"-tt -- g2 top -n": {host: "g2", command: "top -n", terminal: true},
	} {
		if got, err := parse(strings.Fields(line)); err != nil || got != want {
			t.Errorf("%s: %+v, %v; want %+v", line, got, err, want)
		}
	}
	for _, line := range []string{"-L 1:a:2 g2", "-p 2222 g2 true", "-qf g2 true"} {
		if _, err := parse(strings.Fields(line)); !errors.Is(err, errForeign) {
			t.Errorf("%s: %v, want it left to OpenSSH", line, err)
		}
	}
}
