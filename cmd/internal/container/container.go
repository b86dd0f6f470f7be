// Package container turns containers into ordinary guests. Its packages are:
//
//	command     the command "container"
//	source      reads images
//	imagestore  asks Docker and Podman for theirs
//	rootfs      flattens their layers
//	bound       makes an image of the files that a container binds
//	cache       keeps the results, and boot files
//	site        the settings, and the programs of this machine
//	kernel      a kernel and its modules
//	initramfs   the RAM disk of a guest
//	plan        what that tells the init
//	pid1        the init, which runs in the guest
package container

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/container/site"
	"fermata/cmd/internal/container/source"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/setting"
	"fermata/cmd/internal/share"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

// Caller is the command for which containers are converted.
type Caller struct {
	Env      *app.Env
	Remote   remote.Options // says which site's settings and cache apply
	Progress progress.Mode
}

func (c Caller) site() (site.Site, error) {
	lab := c.Remote.Lab
	if len(c.Remote.Coordinator) > 0 { // which wins, as in remote.Options.Resolve
		lab = ""
	} else if lab == "" && c.Env.Getenv(remote.EnvCoordinator) == "" {
		lab = c.Env.Getenv(remote.EnvLab)
	}
	return site.Read(cmp.Or(c.Remote.ConfigDir, remote.ConfigDir), lab, c.Env.Getenv)
}

// SiteBinds returns the directories that the site gives to all containers of "fermata run".
func (c Caller) SiteBinds() ([]share.Bind, error) {
	s, err := c.site()
	if err != nil {
		return nil, err
	}
	return s.SharedDirs()
}

// Pull converts an image into the user's directory in shared or, if that is empty, in the site's cache.
func (c Caller) Pull(ctx context.Context, name, shared string) (e cache.Entry, _ error) {
	s, err := c.site()
	if err != nil {
		return e, err
	}
	s.Cache = cmp.Or(setting.Path(shared), s.Cache)
	own, err := c.openCache(s)
	if err != nil {
		return e, err
	}
	return c.pull(ctx, own, name, plan.Service)
}

// openCache gives a user who has neither a site's cache nor an installation the one in the private directory.
func (c Caller) openCache(s site.Site) (cache.Cache, error) {
	if own, applies := c.Remote.OwnLab(c.Env.Getenv); applies && s.Cache == "" {
		if err := own.Home.Make(); err != nil {
			return "", err
		}
		s.Cache = setting.Path(own.Home.Cache())
	}
	shared, err := s.CacheDir()
	if err != nil {
		return "", err
	}
	return cache.Open(shared, cache.Trust(s.HasCacheOfLab()))
}

func (c Caller) pull(ctx context.Context, own cache.Cache, name string, use plan.Use) (e cache.Entry, err error) {
	image, err := source.Open(ctx, name, c.Env.Getenv)
	if err != nil {
		return e, err
	}
	defer func() { err = errors.Join(err, image.Close()) }()
	display, err := progress.New(ctx, c.Progress, c.Env.Stderr, c.Env.Terminal)
	if err != nil {
		return e, err
	}
	defer display.Close()
	defer c.Env.RedirectNotices(display)()
	source.Notify(image, c.Env.Notice)
	announce := sync.OnceFunc(func() { c.Env.Notice("putting %s into the cache", text.Shown(name)) })
	e, err = own.Get(ctx, image, func(step string, done, total int64) {
		announce()
		Onto(display)(step, done, total)
	}, func() { c.Env.Notice("waiting for another command, which converts the same image") })
	if err == nil {
		display.Done()
	}
	if err == nil && e.Unreviewed != nil {
		c.Env.Notice("an older release has converted %s, which in rare cases loses files; to check that, pull it once "+
			"where its layers can be read (%s)", text.Shown(name), text.OneLine(e.Unreviewed))
	}
	if err == nil && e.SignalUnknown != nil {
		c.Env.Notice("%s gets SIGTERM to stop, because the cache lacks its stop signal and the registry does not "+
			"tell it (%s); pull it once where the registry answers", text.Shown(name), text.OneLine(e.SignalUnknown))
	}
	if err == nil && use == plan.Service {
		if unknown := e.ReadService(ctx, image); unknown != nil && ctx.Err() == nil {
			c.Env.Notice("%s runs without its own HEALTHCHECK and VOLUMEs, because the cache lacks them and the registry "+
				"does not tell them (%s); pull it once where the registry answers", text.Shown(name), text.OneLine(unknown))
		}
		err = ctx.Err()
	}
	return e, err
}

// Onto returns the progress that display shows.
func Onto(display progress.Display) source.Progress {
	return func(step string, done, total int64) {
		display.Event(&api.Event{Step: step, DoneBytes: uint64(done), TotalBytes: uint64(total)})
	}
}
