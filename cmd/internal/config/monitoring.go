package config

// Metrics configures the listener for metrics and health checks. It has the same fields as monitor.Listener.
type Metrics struct {
	Listen    string `yaml:"listen,omitempty"`
	Plaintext bool   `yaml:"plaintext,omitempty"`
	Pprof     bool   `yaml:"pprof,omitempty"`
}

// Traces says where a daemon sends its spans.
type Traces struct {
	Endpoint string `yaml:"endpoint,omitempty"`
	CA       Path   `yaml:"ca,omitempty"`
}
