package main

import (
	"os"
	"strings"
	"testing"
)

func TestCountTicks_FindsRepeatedAndMissingOutput(t *testing.T) {
	recorded, err := os.ReadFile("../guests/testdata/clean.g1.console")
	if err != nil {
		t.Fatal(err)
	}
	console := string(recorded)
	second, third := strings.Index(console, "FERMATA TICK n=2 "), strings.Index(console, "FERMATA TICK n=3 ")
	if count, err := countTicks(console[:third]); count != 2 || err != nil {
		t.Errorf("%d heartbeats, %v; want 2", count, err)
	}
	for name, text := range map[string]string{
		"repeated": console[:third] + console[second:], "missing": console[:second] + console[third:], "empty": "",
	} {
		if _, err := countTicks(text); err == nil {
			t.Errorf("%s output has passed", name)
		}
	}
}
