package labrun

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"

	"fermata/protocol/identity"
)

// Curl runs curl(1) in the lab's network, and returns its output.
func (l *Lab) Curl(ctx context.Context, args ...string) ([]byte, error) {
	line := append([]string{"-n", "-t", strconv.Itoa(l.PID()), "curl", "-sS", "--noproxy", "*"}, args...)
	out, err := exec.CommandContext(ctx, "nsenter", line...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("curl: %w: %s", err, out)
	}
	return out, nil
}

// Scrape gets a path from the metrics listener of a daemon, with the files PREFIX.crt and PREFIX.key.
func (l *Lab) Scrape(ctx context.Context, prefix string, role identity.Role, daemon Host, path string) ([]byte, error) {
	host := role.HostName() + ":7490" // see cmd/internal/lab
	return l.Curl(ctx, "-f", "--cert", prefix+".crt", "--key", prefix+".key", "--resolve", host+":"+daemon.IP.String(),
		"--cacert", filepath.Join(l.Dir, "certs", identity.CACertFile), "https://"+host+path)
}
