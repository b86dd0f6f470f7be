package lab

import (
	"os"
	"strings"
	"testing"
)

func TestCheck_RefusesRulesThatOpenNothing(t *testing.T) {
	for want, cfg := range map[string]Config{
		"needs --nat":         {NATAllow: []string{"192.0.2.0/24"}},
		"at least one":        {NAT: true, NATAllow: []string{}},
		"not an IPv4 address": {NAT: true, NATAllow: []string{"192.0.2.1", "mirror.example"}},
		"never reach":         {NAT: true, NATAllow: []string{"127.0.0.1:3128"}},
	} {
		cfg.Dir = "/lab"
		if err := Check(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("--nat-allow %q: %v, want an error with %q", cfg.NATAllow, err, want)
		}
	}
}

func TestInheritOutside_RefusesAnotherFile(t *testing.T) {
	f, err := os.Open(t.TempDir())
	must(t, err)
	if _, err := inheritOutside(int(f.Fd())); err == nil {
		t.Error("a directory was taken for a network namespace")
	}
	must(t, f.Close())
}
