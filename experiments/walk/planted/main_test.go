package main

import (
	"go/parser"
	"go/token"
	"io"
	"os"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

func TestBugs_FitTheSource(t *testing.T) {
	for _, b := range bugs {
		if b.file == "" {
			continue
		}
		path, text, err := b.plant(t.Context())
		if err == nil {
			_, err = parser.ParseFile(token.NewFileSet(), path, text, 0)
		}
		if err != nil {
			t.Errorf("%s: %v", b.name, err)
		}
	}
}

func TestBugs_AreListedAndTested(t *testing.T) {
	for _, file := range []string{"README.md", "main_test.go"} {
		text, err := os.ReadFile(file)
		for _, b := range bugs {
			if !strings.Contains(string(text), b.name) {
				t.Errorf("%s lacks %s: %v", file, b.name, err)
			}
		}
	}
}

func TestRun_RefusesBadFlags(t *testing.T) {
	for _, line := range []string{"-bugs nothing", "-for 0", "-slow 0"} {
		if err := run(t.Context(), strings.Fields(line), io.Discard, io.Discard); err == nil {
			t.Errorf("%s was accepted", line)
		}
	}
}

// wantFound allows far more time than a bug takes, because that depends on chance and on the machine.
func wantFound(t *testing.T, names string) {
	if testing.Short() {
		t.Skip("runs whole installations")
	}
	mustrun.Need(t, mustrun.Root, mustrun.NetNS, mustrun.QEMU, mustrun.UFFD, mustrun.Tools)
	if err := run(t.Context(), []string{"-bugs", names, "-for", "15m"}, t.Output(), t.Output()); err != nil {
		t.Fatal(err)
	}
}

// TestLong_PlantedMemory takes about 4 minutes.
func TestLong_PlantedMemory(t *testing.T) { wantFound(t, "spilled-chunk,hot-chunk,aborted-draft") }

// TestLong_PlantedFrames takes about 3 minutes.
func TestLong_PlantedFrames(t *testing.T) { wantFound(t, "first-frame,shared-buffer,open-gate") }

// TestLong_PlantedPauses takes about 4 minutes.
func TestLong_PlantedPauses(t *testing.T) { wantFound(t, "last-breath,short-report,left-paused") }

// TestLong_PlantedDecisions takes about 4 minutes.
func TestLong_PlantedDecisions(t *testing.T) { wantFound(t, "left-running,moved-base,hasty-rescue") }

// TestLong_ReleasedBugs takes about 7 minutes.
func TestLong_ReleasedBugs(t *testing.T) {
	wantFound(t, "released-notice,released-frames,released-half")
}
