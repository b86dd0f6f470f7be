package main

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/coordinator/history"
	"fermata/coordinator/site"
	"fermata/protocol/api"
)

// runSample runs a sample of on_event for a crash loop, and returns the event.
func runSample(t *testing.T, name, arg string) []byte {
	t.Helper()
	path, err1 := filepath.Abs(filepath.Join("..", "..", "configs", name))
	event, err2 := json.Marshal(history.OfEntry(&api.HistoryEntry{Kind: history.CrashLoop, Cluster: "sim", Text: "its kernel panicked"}))
	if err1 != nil || err2 != nil {
		t.Fatal(err1, err2)
	}
	if err := (site.Command{Args: []string{path, arg}}).Run(t.Context(), event); err != nil {
		t.Fatal(err)
	}
	return event
}

func TestSamples_MailAnEvent(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "sendmail"), []byte("#!/bin/sh\ncat >\"$0.out\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	runSample(t, "mail-event", "ops@example.org")
	mail, err := os.ReadFile(filepath.Join(dir, "sendmail.out"))
	if !strings.HasPrefix(string(mail), "To: ops@example.org\nSubject: fermata: crash-loop sim\n") || !strings.Contains(string(mail), "panicked") {
		t.Errorf("%s, %v", mail, err)
	}
}

func TestSamples_PostAnEvent(t *testing.T) {
	posted := make(chan []byte, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the test compares it
		posted <- body
	}))
	defer server.Close()
	config := filepath.Join(t.TempDir(), "webhook.curl")
	if err := os.WriteFile(config, []byte("noproxy = *\nurl = "+server.URL), 0o600); err != nil {
		t.Fatal(err)
	}
	if event, got := runSample(t, "post-event", config), <-posted; string(got) != string(event) {
		t.Errorf("posted %s, want %s", got, event)
	}
}
