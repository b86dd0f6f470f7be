package campaign

import (
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
)

func newCheckCommand(o operator) *cobra.Command {
	var flags runFlags
	c := &cobra.Command{
		Use:   "check FILE",
		Short: "Find the mistakes in a campaign's file, and show its first plans",
		Long: `Read a campaign's file and its specification as "fermata campaign run" does, and
show the steps and the first plans. This needs no coordinator, and none of the
guests' files. With "checkpoint", the names of the guests are unknown, and are
not checked.`,
		Example: "  fermata campaign check lease.yaml --seed 7",
		Args:    verb.Names("FILE"),
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		f, in, err := flags.load(c, o, args[0])
		if err != nil {
			return o.listed("read campaign", err)
		}
		var guests []string
		if f.HasSpec() {
			s, err := spec.Stored(f.Name, []byte(in.Spec))
			if err != nil {
				return err
			}
			guests = scenario.GuestsOf(s)
		}
		doc := preview{Name: f.Name, Plans: f.Plans(), Trials: f.Plans() * f.Repeat, Steps: stepsOf(f)}
		for number := 1; number <= min(f.Plans(), maxRows); number++ {
			p := f.Plan(number, guests)
			doc.First = append(doc.First, previewPlan{Number: number, Name: p.Name, Faults: p.Texts()})
		}
		return o.Print(doc)
	}
	flags.add(c)
	return o.Reads(c)
}

func stepsOf(f *scenario.File) (all []previewStep) {
	add := func(part string, steps ...scenario.Step) {
		for _, s := range steps {
			all = append(all, previewStep{Part: part, Text: s.String()})
		}
	}
	add("ready", f.Ready...)
	add("setup", f.Setup...)
	for _, name := range slices.Sorted(maps.Keys(f.Probes)) {
		add("probe "+name, f.Probes[name])
	}
	add("load", f.Load...)
	add("heal", f.Heal...)
	add("checks", f.Checks...)
	return all
}
