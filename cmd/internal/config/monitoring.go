package config

// Metrics configures the listener for metrics and health checks. It has the same fields as monitor.Listener.
type Metrics struct {
	Listen    string `yaml:"listen,omitempty" scope:"machine"`
	Plaintext bool   `yaml:"plaintext,omitempty" scope:"site"`
	Pprof     bool   `yaml:"pprof,omitempty" scope:"site"`
}

// Traces says where a daemon sends its spans.
type Traces struct {
	Endpoint string `yaml:"endpoint,omitempty" scope:"site"`
	CA       Path   `yaml:"ca,omitempty" scope:"site"`
}
