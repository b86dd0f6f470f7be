package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/cmd/internal/daemon"
	"fermata/cmd/internal/lab"
	"fermata/protocol/mustrun"
)

func TestRepo_FindsTheRepositoryThatALabNames(t *testing.T) {
	dir := t.TempDir()
	path := lab.CoordinatorConfig(dir)
	settings := []byte("repository: " + testRepository(t) + "\n")
	if err := errors.Join(os.Mkdir(filepath.Dir(path), 0o700), os.WriteFile(path, settings, 0o600)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("FERMATA_REPOSITORY", "")
	t.Setenv("FERMATA_LAB", dir)
	got := fermata(t, nil, "repo", "prune", "--keep-last", "0", "--dry-run")
	if got.status != 0 || !strings.Contains(got.stderr, "--keep-last 0 is no rule") {
		t.Errorf("%+v", got)
	}
}

func TestDoctor_SaysWhatADirectoryHolds(t *testing.T) {
	top, whole, lost := t.TempDir(), testRepository(t), testRepository(t)
	if err := os.Remove(lost + "/fermata-repository"); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]string{
		top:                           "^warn .*holds no repository.* file-system",
		top + "/new":                  "^warn .*does not exist.* file-system",
		top + "/typo/new":             "^fail .*does not exist.*correct the path directory$",
		whole:                         "^ok .*holds a repository.* file-system",
		whole + "/fermata-repository": "^fail .*is not a directory",
		lost:                          "^fail .*fermata repo repair",
	} {
		checks := daemon.CheckDirectory(t.Context(), dir)
		got := string(checks[0].Status) + " " + checks[0].Found + " " + checks[0].Remedy
		for _, c := range checks {
			got += " " + c.Name
		}
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s: %q, want %q", dir, got, want)
		}
	}
}

func TestCheck_WarnsOfAPurgeAgeBelowADay(t *testing.T) {
	head, _ := initHead(t)
	head.confine(t, "coordinator.yaml")
	head.edit(t, "coordinator.yaml", "\nrepository:", "\npurge_age: 15m\nrepository:")
	got := fermata(t, nil, "coordinator", "--check", "--config", head.file("coordinator.yaml"))
	if !regexp.MustCompile(`purge-age +warn .*less than a day`).MatchString(got.stdout) {
		t.Errorf("%+v", got)
	}
}

func TestRepoCreate_RefusesAPlaceThatTheAccountCannotReach(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	top := t.TempDir()
	if err := os.Chmod(top, 0o700); err != nil {
		t.Fatal(err)
	}
	got := fermata(t, nil, "repo", "create", top+"/repo", "--account", "nobody:root")
	if _, err := os.Stat(top + "/repo"); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(got.stderr, "chmod o+x") {
		t.Errorf("%+v; the directory: %v", got, err)
	}
}
