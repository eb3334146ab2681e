# Writes with Perl's DBD::Pg. The protocol is in src/attack/drivers/protocol.rs.

use v5.32;
use warnings;
use experimental 'signatures';

use DBD::Pg ();
use DBI;
use Time::HiRes 'sleep';

my $TABLE = $ARGV[0];
my $db;

# Keeps the SQLSTATE, which the handle forgets at its next call.
sub raise ($message, $handle, @) {
    # DBD::Pg and DBI make up these codes for errors that have none.
    my $sqlstate = $handle->state =~ s/^(22000|S1000|S8006|01000|)$/-/r;
    die "error $sqlstate $message";
}

sub reconnect ($host, $port, $timeout) {
    undef $db;
    local $ENV{PGOPTIONS} = "-c statement_timeout=${timeout}s";
    my $source = "dbi:Pg:host=$host;port=$port;connect_timeout=$timeout";
    my %options = (HandleError => \&raise, PrintError => 0, Warn => 0);
    $db = DBI->connect($source, undef, undef, \%options);
    return 'ok';
}

sub prepare ($sql) {
    return $db->prepare($sql, { pg_prepare_now => 1, pg_switch_prepared => 1 });
}

# DBD::Pg frees both statements when this function returns. It ignores an error of the first
# DEALLOCATE, and silently rolls a failed block back before the second.
sub insert ($id, $part, $think_ms = 0) {
    my $read = prepare('SELECT ?::int');
    my $write = prepare("INSERT INTO $TABLE VALUES (?, ?)");
    $read->execute($id);
    $write->execute($id, $part);
    sleep($think_ms / 1000);
    return;
}

sub work ($action, $id, $think_ms) {
    insert($id, 1, $think_ms / 2);
    return insert($id, 2, $think_ms / 2) if $action ne 'nested';
    $db->do('SAVEPOINT kept');
    insert($id, 2);
    $db->do('RELEASE SAVEPOINT kept');
    $db->do('SAVEPOINT undone');
    insert($id, 3, $think_ms / 2);
    $db->do('ROLLBACK TO SAVEPOINT undone');
    return;
}

sub transaction ($action, $id, $think_ms) {
    $db->begin_work;
    work($action, $id, $think_ms);
    if ($action eq 'abandon') {
        $db->rollback;
        return 'abandoned';
    }
    say 'committing';
    return $db->commit ? 'ok' : 'error - commit returned false';
}

sub serve ($action, @words) {
    return reconnect(@words) if $action eq 'connect';
    my ($id, $think_ms) = @words;
    if ($action eq 'prepared') {
        insert($id, 1);
    } elsif ($action eq 'literal') {
        $db->do("INSERT INTO $TABLE VALUES ($id, 1)");
    } elsif ($action eq 'keyed') {
        $db->do("INSERT INTO ${TABLE}_keyed VALUES (?, 1) ON CONFLICT DO NOTHING", undef, $id);
    } else {
        return transaction($action, $id, $think_ms);
    }
    return 'ok';
}

STDOUT->autoflush;
say 'ok';
while (my $line = <STDIN>) {
    # A failed `prepare` dies with the bare message.
    my $answer = eval { serve(split ' ', $line) } // $@ =~ s/^(?!error )/error - /r;
    if ($db && !$db->{AutoCommit}) {
        eval { $db->rollback };
    }
    say $answer =~ tr/\n/ /r;
}
