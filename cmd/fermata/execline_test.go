package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/operatortest"
	"fermata/cmd/internal/view"
)

func TestExec_LeavesTheCommandItsFlags(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	say := filepath.Join(guests.Dir, "say")
	noErr(t, os.WriteFile(say, []byte("#!/bin/sh\nprintf %s \"$*\"\n"), 0o700))
	for _, c := range []struct {
		line, arrives string // SAY is a program that prints its arguments
		json          bool
		notice        string
	}{
		{line: "demo/a SAY -i s/a/b/ f", arrives: "-i s/a/b/ f"},
		{line: "demo/a SAY -h", arrives: "-h"},
		{line: "demo/a SAY -o json --key 2 f --help", arrives: "-o json --key 2 f --help"},
		{line: "demo/a SAY a.c -o out", arrives: "a.c -o out"},
		{line: "demo/a SAY url --timeout 5", arrives: "url --timeout 5"},
		{line: "demo/a SAY -test.v", arrives: "-test.v"},
		{line: "demo/a SAY x -- -o json", arrives: "x -o json", notice: "--"},
		{line: "demo/a SAY -r -- -o json", arrives: "-r -- -o json"},
		{line: "demo/a -- SAY x -i", arrives: "x -i"},
		{line: "-- demo/a SAY -o json", arrives: "-o json"},
		{line: "--timeout 1h demo/a -o json SAY -o yaml", arrives: "-o yaml", json: true},
		{line: "demo/a SAY -o json", json: true},
		{line: "demo/a SAY --timeout=1h", notice: "--timeout=1h"},
		{line: "demo/a SAY -h -o yaml -ojson --timeout 1h", arrives: "-h -o yaml", json: true, notice: "-ojson --timeout 1h"},
	} {
		args := strings.Fields("exec " + c.line)
		for i := range args {
			args[i] = strings.Replace(args[i], "SAY", say, 1)
		}
		got := fermata(t, s, args...)
		if c.json {
			var doc view.Executions
			noErr(t, json.Unmarshal([]byte(got.stdout), &doc))
			got.stdout = doc.Guests[0].Stdout
		}
		want := result{stdout: c.arrives}
		if c.notice != "" {
			want.stderr = "fermata: " + c.notice + " is taken for fermata itself; to pass it on, put -- before the command\n"
		}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", c.line, got, want)
		}
	}
	got := withInput(t, program(t, os.Args[0], "exec", "demo/a", "cat | rev", "-i", "--coordinator", s.Address,
		"--plaintext"), "abc\n")
	if got != (result{stdout: "cba\n"}) {
		t.Errorf("flags behind a line for the shell: %+v", got)
	}
}

func TestExec_CallsNobodyWithoutAClearCommand(t *testing.T) {
	s := operatortest.New(t)
	wantEnd(t, fermata(t, s, "exec", "demo", "rm", "x", "-i"), 2, "-i at the end may be meant for")
	wantEnd(t, fermata(t, s, "exec", "demo", "--timeout", "1s", "--"), 2, "COMMAND is missing")
	wantEnd(t, fermata(t, s, "exec", "demo", "--stdni", "cat"), 2, "unknown flag: --stdni")
	if help := succeeds(t, s, "exec", "demo", "-h"); !strings.Contains(help, "Usage:") {
		t.Errorf("-h before the command prints %q", help)
	}
	if len(s.Requests()) > 0 {
		t.Errorf("requests: %v", s.Requests())
	}
	if r := fermata(t, nil, "__complete", "exec", "demo", "--std"); !strings.HasPrefix(r.stdout, "--stdin") {
		t.Errorf("a flag behind the guests is completed as %q", r.stdout)
	}
}

func TestErrors_IgnoreTheFormatOfAGuestsCommand(t *testing.T) {
	s := operatortest.New(t)
	for line, want := range map[string]bool{
		"exec none sort -o json f":         false,
		"ssh none journalctl -o json":      false,
		"exec -o json none gcc a.c -o out": true,
		"exec none hostname -o json":       true,
	} {
		if r := fermata(t, s, strings.Fields(line)...); r.status != 3 || json.Valid([]byte(r.stderr)) != want {
			t.Errorf("%s: %+v; want JSON: %t", line, r, want)
		}
	}
}
