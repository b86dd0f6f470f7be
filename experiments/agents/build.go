package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"fermata/experiments/labrun"
)

// build is one of the fermata binaries that agents run.
type build string

const (
	buildSame       build = ""            // the one that ran before
	buildFirst      build = "first"       // the one with which the lab begins
	buildOther      build = "other"       // another build of the same source
	buildOtherPlane build = "other-plane" // the same, with another version of the data plane's protocol
)

// versionLine is the line of dataplane/message.go with the version of the protocol between an agent
// and its data plane. An agent cannot use a data plane that speaks another version.
const versionLine = "const protocolVersion = "

// make builds a binary in a directory, unless it is there.
func (v build) make(ctx context.Context, dir string) error {
	path := filepath.Join(dir, string(v))
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	flags := []string{"-tags", "failpoints", "-ldflags=-s -w -X fermata/cmd/internal/app.stamp=" + string(v)}
	if v == buildOtherPlane {
		overlay, err := otherProtocol(ctx, dir)
		if err != nil {
			return fmt.Errorf("change the data plane's protocol: %w", err)
		}
		flags = append(flags, "-overlay", overlay)
	}
	return labrun.BuildWith(ctx, path, flags...)
}

// otherProtocol writes an overlay for "go build" with the next version of the data plane's protocol.
func otherProtocol(ctx context.Context, dir string) (path string, err error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-f", "{{.Dir}}", "fermata/nodeagent/dataplane").Output()
	if err != nil {
		return "", err
	}
	source := filepath.Join(strings.TrimSpace(string(out)), "message.go")
	text, err := os.ReadFile(source)
	if err != nil {
		return "", err
	}
	changed := bytes.Replace(text, []byte("\n"+versionLine), []byte("\n"+versionLine+"1 + "), 1)
	if bytes.Equal(changed, text) {
		return "", fmt.Errorf("%s has no line %q", source, versionLine)
	}
	other := filepath.Join(dir, "message.go")
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{source: other}})
	if err != nil {
		return "", err
	}
	path = filepath.Join(dir, "overlay.json")
	return path, errors.Join(os.WriteFile(other, changed, 0o600), os.WriteFile(path, overlay, 0o600))
}
