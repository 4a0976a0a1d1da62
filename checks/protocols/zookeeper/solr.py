"""Runs two SolrCloud 9.10 nodes on three members.

Documents are indexed and queried while the leader is killed repeatedly, and no session may be lost. Then a Solr node stops, and the
other must take over its shards. Solr's ZooKeeper status page, which uses ruok, mntr and conf, must report a healthy ensemble.
"""

from checks.support.harness import Report
from checks.protocols.zookeeper.harness import PROGRAMS, java_program, parser, run_program, running, server_actions
from checks.protocols.zookeeper.servers import Quorate, ZooKeeper, classpath

SOLR = "org.apache.solr:solr-test-framework:9.10.1"


def main(argv: list[str]) -> int:
    options = parser("solr", __doc__)
    options.add_argument("--kills", type=int, default=10, help="how often to kill the leader (default: 10)")
    arguments = options.parse_args(argv)
    report = Report(arguments.verbose)
    with report.part("solr") as directory:
        files = PROGRAMS / "solr"
        command = java_program(directory, "SolrScenario", classpath(SOLR), f"-Dlog4j2.configurationFile={files / 'log4j2.properties'}")
        with running(Quorate(arguments.quorate, 3) if arguments.quorate else ZooKeeper(3), directory) as servers:
            run_program(report, directory, [*command, servers.connect_string, str(files), str(arguments.kills)], server_actions(servers))
    return report.finish()
