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

func TestRepo_RenewsFilesAndRebuildsTheRecord(t *testing.T) {
	dir := testRepository(t)
	t.Setenv("FERMATA_REPOSITORY", dir)
	record, then := filepath.Join(dir, "fermata-repository"), time.Now().Add(-25*24*time.Hour)
	if err := os.Chtimes(record, then, then); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct{ line, want string }{
		{"renew", "--purge-age"},
		{"check --calls-per-s 3", "at least 10"},
		{"check --purge-age 30d", "run fermata repo renew"},
		{"renew --purge-age 30d --calls-per-s 100000", "0 packs with 0 B, and 1 other file"},
		{"", ""},
		{"check", "run fermata repo repair"},
		{"create " + dir, "run fermata repo repair"},
		{"repair -o json", `"record_rebuilt": true`},
		{"check", "intact"},
	} {
		if step.line == "" {
			if err := os.Remove(record); err != nil {
				t.Fatal(err)
			}
			continue
		}
		got := fermata(t, nil, strings.Fields("repo "+step.line)...)
		if !strings.Contains(got.stdout+got.stderr, step.want) {
			t.Errorf("%s: %+v, want %q", step.line, got, step.want)
		}
	}
}
