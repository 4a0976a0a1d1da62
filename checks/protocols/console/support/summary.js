// A reporter that prints the last line of a run.

export default class Summary {
  tests = [];
  errors = 0;

  onBegin(_config, suite) {
    this.tests = suite.allTests();
  }

  onError() {
    this.errors++;
  }

  onExit() {
    const passed = this.tests.filter((test) => test.outcome() === "expected").length;
    console.log(`${passed} passed, ${this.tests.length - passed + this.errors} failed`);
  }
}
