package storage

import (
	"cmp"
	"time"

	"fermata/imageio/repository"
)

// LimitPackAge sets the MaxPackAge of later calls of Within. The leader decides it; 0 leaves that of the Config.
func (r *Repository) LimitPackAge(age time.Duration) { r.packAge.Store(int64(age)) }

func (r *Repository) aged(open *repository.Repository) *repository.Repository {
	return open.WithMaxPackAge(cmp.Or(time.Duration(r.packAge.Load()), r.cfg.Repository.MaxPackAge))
}
