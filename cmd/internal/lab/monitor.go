package lab

import (
	"fmt"
	"net"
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

func (l *lab) monitorSettings(at net.IP) (s monitorSettings) {
	if l.cfg.Metrics {
		s.Metrics.Listen, s.Metrics.Pprof = address(at, portMetrics), true
	}
	s.Traces.Endpoint = l.cfg.Traces
	return s
}

// checkTraces refuses a collector that the daemons could not reach from their namespaces.
func (c *Config) checkTraces() error {
	if c.Traces != "" && !strings.HasPrefix(c.Traces, "unix:/") {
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
	job := func(role identity.Role, count int, at func(int) net.IP) {
		text = fmt.Appendf(text, "- job_name: fermata-%s\n  scheme: https\n  tls_config:\n    server_name: %s\n"+
			"    ca_file: %q\n    cert_file: %q\n    key_file: %q\n  static_configs:\n  - targets:\n",
			role, role.HostName(), filepath.Join(certs, identity.CACertFile),
			filepath.Join(certs, "viewer.crt"), filepath.Join(certs, "viewer.key"))
		for i := range count {
			text = fmt.Appendf(text, "    - %s\n", address(at(i), portMetrics))
		}
	}
	job(identity.RoleCoordinator, l.cfg.Coordinators, l.coordinatorIP)
	job(identity.RoleAgent, l.cfg.Nodes, nodeAddress)
	return os.WriteFile(PrometheusConfig(l.cfg.Dir), text, 0o600)
}
