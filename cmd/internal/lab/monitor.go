package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"fermata/protocol/identity"
)

// portMetrics is the port at which each daemon serves metrics. No two daemons share an address.
const portMetrics = 7490

// monitorSettings holds the settings for metrics and traces that both daemons have.
type monitorSettings struct {
	Metrics struct {
		Listen string `yaml:"listen,omitempty"`
		Pprof  bool   `yaml:"pprof,omitempty"`
	} `yaml:"metrics,omitempty"`
	Traces struct {
		Endpoint string `yaml:"endpoint,omitempty"`
	} `yaml:"traces,omitempty"`
}

func (l *lab) monitorSettings(at place) (s monitorSettings) {
	if l.cfg.Metrics {
		s.Metrics.Listen, s.Metrics.Pprof = at.metrics, true
	}
	s.Traces.Endpoint = l.cfg.Traces
	return s
}

// checkTraces refuses a collector that the daemons could not reach from their namespaces.
func (c *Config) checkTraces() error {
	if c.Traces != "" && !c.Rootless && !strings.HasPrefix(c.Traces, "unix:/") {
		return fmt.Errorf("--traces %s: want unix:/PATH, because the lab has a network of its own", c.Traces)
	}
	return nil
}

// PrometheusConfig returns the file with which Prometheus scrapes the lab in dir, if that has metrics.
func PrometheusConfig(dir string) string { return filepath.Join(dir, "prometheus.yml") }

func (l *lab) writePrometheusConfig() error {
	if !l.cfg.Metrics {
		return nil
	}
	text := []byte("global: {scrape_interval: 5s, evaluation_interval: 5s}\nscrape_configs:\n")
	certs := l.layout.certs()
	job := func(role identity.Role, daemons []place) {
		text = fmt.Appendf(text, "- job_name: fermata-%s\n  scheme: https\n  tls_config:\n    server_name: %s\n"+
			"    ca_file: %q\n    cert_file: %q\n    key_file: %q\n  static_configs:\n  - targets:\n",
			role, role.HostName(), filepath.Join(certs, identity.CACertFile),
			filepath.Join(certs, "viewer.crt"), filepath.Join(certs, "viewer.key"))
		for _, at := range daemons {
			text = fmt.Appendf(text, "    - %s\n", at.metrics)
		}
	}
	job(identity.RoleCoordinator, l.coordinators)
	job(identity.RoleAgent, l.nodes)
	return os.WriteFile(PrometheusConfig(l.cfg.Dir), text, 0o600)
}
