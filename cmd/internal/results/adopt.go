package results

import (
	"context"
	"path"
	"slices"

	"fermata/protocol/fault"
)

// A script that links out to /scratch/out makes that link only in the first guest, while its ranks write behind it in
// all. On one machine the link would lead to all their files. So each other guest adopts it.

// noteOutward remembers the links that the script has made, and that lead out of the working directory.
func (s *survey) noteOutward(links []link) {
	for _, l := range links {
		if _, inside := s.onHost(l); len(l.within) == 0 && l.raw != "" && !inside && !l.untouched() {
			s.outward = append(s.outward, l)
		}
	}
}

// adopt adds the results that the outward links of the first guest lead to in this one.
func (s *survey) adopt(ctx context.Context, outward []link) {
	if err := s.followAdopted(ctx, outward); err != nil {
		s.outcome.leave(s.Name, "", err)
	}
}

func (s *survey) followAdopted(ctx context.Context, outward []link) error {
	var links []link
	var contents []string
	for _, l := range outward {
		own, listed := s.items[l.name]
		if _, linked := s.links[l.name]; s.physical == "" || linked || listed && !own.untouched() {
			continue
		}
		l.from, l.adopted, l.path = s, true, l.raw // readLinks then finds the end of that
		if !path.IsAbs(l.raw) {
			l.path = path.Join(s.physical, path.Dir(l.name), l.raw)
		}
		links, contents = append(links, l), append(contents, l.raw)
	}
	if len(links) == 0 {
		return nil
	}
	if err := s.readLinks(ctx, links); err != nil {
		return err
	}
	for i := range links {
		links[i].raw = contents[i]
	}
	links = slices.DeleteFunc(links, func(l link) bool {
		if l.end == "denied" {
			s.outcome.leave(s.Name, l.name, fault.New(fault.Denied, "the user may not follow the link to %s", l.raw))
		}
		_, inside := below(s.physical, l.end)
		return !path.IsAbs(l.end) || inside || isOfKernel(l.end)
	})
	next, err := s.bringAll(ctx, links)
	if err != nil {
		return err
	}
	return s.followLinks(ctx, next)
}
