package walker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"fermata/experiments/walk/internal/campaign"
	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/api"
)

// campaignPrefix begins the names of the clusters that campaigns own. The walk neither asks nor repairs them.
const campaignPrefix = "camp"

// started is a campaign that has not been cleaned. It belongs to the step that has started it or cleans it, and
// between the steps to the walker.
type started struct {
	campaign.Campaign
	line, dir string
	judged    int      // trials
	over      bool     // its command has come to its end
	concluded bool     // it has no cluster left, and waits to be cleaned
	kept      []string // its checkpoints, from then on
	condemned bool     // somebody has tried to clean it
}

func (c *started) owns(cluster string) bool { return strings.HasPrefix(cluster, c.Name+"-") }

// startCampaign runs a campaign on branches of a checkpoint in which no guest may be booting.
func startCampaign(mode campaign.Mode) func(*act) error {
	return func(a *act) error {
		c := &started{Campaign: campaign.Campaign{
			Mode: mode, Guests: a.guests, Stamps: map[string][]guest.Stamp{}, Timeout: (a.patience() / 4).String(),
			Victim: a.pick(a.guests...), Hold: a.pick("pause", "freeze", "slow, speed: 30%"),
			Doomed: a.oneIn(2), Budget: 1 + a.rand.IntN(2),
		}}
		if c.Container = a.Settings.Container; c.Container {
			c.Timeout = a.patience().String()
		}
		c.Checkpoint = a.recent(slices.DeleteFunc(a.stable(), func(source model.Checkpoint) bool {
			return slices.ContainsFunc(a.guests, func(g string) bool { // it may boot, or be off
				stamps := a.model.Stamps(source.ID, g)
				return slices.Contains(stamps, 0) || slices.Contains(stamps, offStamp)
			})
		}))
		if c.Checkpoint == "" || mode == campaign.Crashes && !a.Settings.HasDisks() {
			return errSkipped
		}
		for _, g := range a.guests {
			c.Stamps[g] = a.model.Stamps(c.Checkpoint, g)
		}
		c.Name = a.newName(campaignPrefix)
		file := a.rig.Path(c.Name + ".yaml")
		c.dir = a.rig.Path(c.Name + ".results")
		c.line = fmt.Sprintf("campaign %s %s --out %s %s", mode, file, c.dir, map[campaign.Mode]string{
			campaign.Run:     a.pick("", "", "--branches 2"),
			campaign.Crashes: fmt.Sprint("--fail-fast --subsets 1 --states ", campaign.CrashStates),
		}[mode])
		if err := os.WriteFile(file, []byte(c.YAML()), 0o600); err != nil {
			return err
		}
		defer a.note(func(*turn) { a.campaigns = append(a.campaigns, c) })
		return a.runCampaign(c)
	}
}

// startServices runs the tests of a Compose project under faults.
func (a *act) startServices() error {
	c := &started{Campaign: campaign.Campaign{
		Mode: campaign.Run, Name: a.newName(campaignPrefix), Services: true, Victim: campaign.Store, Doomed: a.oneIn(2),
	}}
	file, err := c.WriteServices(context.WithoutCancel(a.ctx), a.rig.Path(c.Name))
	if err != nil {
		return err
	}
	c.dir = a.rig.Path(c.Name + ".results")
	c.line = fmt.Sprintf("campaign run %s --out %s --service-memory 160MiB %s", file, c.dir, a.pick("", "--branches 2"))
	defer a.note(func(*turn) { a.campaigns = append(a.campaigns, c) })
	return a.runCampaign(c)
}

// runCampaign begins or resumes a campaign, and judges its new trials.
func (a *act) runCampaign(c *started) error {
	ended := func(r *excuse.Refusal) bool {
		return r.Status == campaign.StatusFailed || r.Status == campaign.StatusInconclusive
	}
	lacks, status := a.lacks(c.Checkpoint), 0
	if c.Services && c.judged == 1 { // its control may be replaced
		c.judged = 0
	}
	_, err := a.call(command{line: c.line, lasting: c.Services, killed: a.oneIn(3), excuse: func(r *excuse.Refusal) bool {
		return ended(r) || !c.Services && lacks(r)
	}})
	r, refused := errors.AsType[*excuse.Refusal](err)
	if c.over = err == nil || refused && ended(r); refused {
		status = r.Status
	}
	trials, unread := campaign.Trials(c.dir)
	if unread != nil {
		return unread
	}
	if len(trials) < c.judged {
		return model.WrongVerdict.Found("%s has %d trials, and had %d", c.dir, len(trials), c.judged)
	}
	fresh := trials[c.judged:]
	c.judged = len(trials)
	for _, t := range fresh {
		a.log("  trial %d (%s): %s %s", t.Number, t.Name, t.Verdict, t.Reason)
		a.saw("trials", string(c.Mode)+"-"+t.Verdict)
	}
	wrong := c.Judge(fresh, a.shared || a.mayPass(&excuse.Refusal{Status: excuse.StatusAborted}))
	if c.over {
		wrong = cmp.Or(wrong, c.JudgeEnd(trials, status))
	}
	if wrong != nil || c.over && status != campaign.StatusInconclusive {
		return wrong
	}
	return err
}

// concludeCampaigns resumes the campaigns that were disturbed, and checks what they keep. The newest one stays, so that
// its checkpoints meet later steps. It reports whether it had anything to do.
func (a *act) concludeCampaigns() (worked bool, _ error) {
	for i, c := range slices.Backward(slices.Clone(a.campaigns)) {
		stays := i == len(a.campaigns)-1 && !worked && !c.condemned
		if stays && c.concluded {
			continue
		}
		worked = true
		if !c.concluded {
			if err := a.conclude(c); err != nil {
				return worked, err
			}
		}
		if !stays || !c.concluded {
			if err := unexcused(a.clean(c)); err != nil {
				return worked, err
			}
		}
	}
	return worked, nil
}

// conclude brings a campaign to its end, unless its checkpoint has gone. Sometimes it leaves all to "campaign clean".
func (a *act) conclude(c *started) error {
	clusters, checkpoints, err := a.belongings(c)
	if err != nil {
		return err
	}
	if c.kept = idsOf(checkpoints); !c.over || len(clusters) > 0 {
		if a.oneIn(4) {
			return nil
		}
		a.saw("campaigns", "resumed")
		a.note(func(t *turn) { t.Deleted = append(t.Deleted, c.kept...) })
		if err := unexcused(a.runCampaign(c)); err != nil || !c.over {
			return err
		}
		if clusters, checkpoints, err = a.belongings(c); err != nil {
			return err
		}
	}
	if len(clusters) > 0 {
		return model.Leak.Found("fermata %s has ended, and left the clusters %v", c.line, clusters)
	}
	trials, err := campaign.Trials(c.dir)
	if err != nil {
		return err
	}
	c.kept, c.concluded = idsOf(checkpoints), true
	label, most := c.Keeps(trials)
	isOther := func(k *api.Checkpoint) bool { return !strings.Contains(k.GetLabel(), label) }
	if states := slices.DeleteFunc(checkpoints, isOther); len(states) > most {
		return model.Leak.Found("fermata %s has kept %v, but may keep only %d", c.line, idsOf(states), most)
	}
	if len(c.kept) > 0 {
		a.saw("campaigns", "with-checkpoints")
	}
	return nil
}

// belongings returns the clusters and checkpoints of a campaign.
func (a *act) belongings(c *started) (names []string, _ []*api.Checkpoint, _ error) {
	clusters, err := ask(a.ctx, a.walker, api.OperatorClient.ListClusters, &api.ListClustersRequest{})
	if err != nil {
		return nil, nil, err
	}
	for _, cluster := range clusters.GetClusters() {
		if c.owns(cluster.GetName()) {
			names = append(names, cluster.GetName())
		}
	}
	list, err := ask(a.ctx, a.walker, api.OperatorClient.ListCheckpoints, &api.ListCheckpointsRequest{})
	isOther := func(k *api.Checkpoint) bool { return !c.owns(k.GetCluster()) }
	return names, slices.DeleteFunc(list.GetCheckpoints(), isOther), err
}

func idsOf(checkpoints []*api.Checkpoint) (ids []string) {
	for _, c := range checkpoints {
		ids = append(ids, c.GetId())
	}
	return ids
}
