package daemon

import (
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/cmd/internal/config"
)

func TestAgentConfig_BypassesThePageCacheUnlessToldNotTo(t *testing.T) {
	for _, c := range []struct {
		setting *bool
		want    bool
	}{{nil, true}, {new(true), true}, {new(false), false}} {
		f := config.Agent{Plaintext: true}
		f.Storage.Direct = c.setting
		if cfg, err := agentConfig(f, hclog.NewNullLogger()); err != nil || cfg.Repository.Direct != c.want {
			t.Errorf("direct is %v, want %v; error: %v", cfg.Repository.Direct, c.want, err)
		}
	}
}
