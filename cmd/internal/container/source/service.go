package source

import (
	"context"
	"maps"
	"slices"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// Service is what HEALTHCHECK, SHELL and VOLUME have left in the configuration of an image. Caches and recipes store
// its JSON.
type Service struct {
	Health  Health   `json:"health,omitzero"`
	Shell   []string `json:"shell,omitempty"`
	Volumes []string `json:"volumes,omitempty"`
}

// Health is spelled as in the configuration.
type Health struct {
	v1.HealthConfig
	StartInterval time.Duration `json:",omitempty"`
}

func serviceOf(config []byte) (Service, error) {
	file, err := decode[struct {
		Config struct {
			Healthcheck Health
			Shell       []string
			Volumes     map[string]struct{}
		}
	}](config)
	c := file.Config
	return Service{c.Healthcheck, c.Shell, slices.Sorted(maps.Keys(c.Volumes))}, err
}

// Service implements Image.
func (l *layered) Service(context.Context) (Service, error) { return serviceOf(l.config) }

// Service implements Image.
func (stamped) Service(context.Context) (Service, error) { return Service{}, nil }

// Service implements Image.
func (i *pinned) Service(ctx context.Context) (s Service, err error) {
	image := i.written
	if image == nil {
		if image, err = i.resolve(ctx, &kept{}); err != nil {
			return s, err
		}
	}
	return image.Service(ctx)
}
