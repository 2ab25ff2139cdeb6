// Command worker runs seeds for a [sim.Search]. See [sim.BuildWorker].
package main

import (
	"log"

	"github.com/warlock-go/warlock/dev/chaos/sim"
)

func main() {
	sim.IfWorker()
	log.Fatal("this program is started by a search: use go run . -sim in dev/chaos")
}
