package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestRepo_WarnsBeforeAPurge(t *testing.T) {
	dir := testRepository(t)
	t.Setenv("FERMATA_REPOSITORY", dir)
	packs, err := filepath.Glob(filepath.Join(dir, "packs", "*", "*.pack"))
	if err != nil {
		t.Fatal(err)
	}
	for days, warns := range map[int]bool{20: false, 25: true} {
		then := time.Now().Add(-time.Duration(days) * 24 * time.Hour)
		if err := os.Chtimes(packs[0], then, then); err != nil {
			t.Fatal(err)
		}
		for _, command := range []string{"check", "stats"} {
			got := fermata(t, nil, "repo", command, "--purge-age", "30d", "-o", "json")
			const want = "1 of 4, the oldest written 25 days ago"
			if strings.Contains(got.stderr, want) != warns || strings.Contains(got.stdout, `"purge_warning"`) != warns {
				t.Errorf("%s with a pack of %d days: %+v", command, days, got)
			}
		}
	}
}
