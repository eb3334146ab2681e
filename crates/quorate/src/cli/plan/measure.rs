//! Measures round-trips for `--rtt A:B=HOST:PORT`. Opening a TCP connection takes exactly one
//! round-trip: the first packet and its answer.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use quorate_advisor::plan::time_words;
use quorate_advisor::plan_text::Measured;

use super::super::api_client::Failure;

/// Connections for one measurement: an odd number, so that one of them is the median.
const TRIES: usize = 7;
/// Longest time for one connection: several times the way around the world.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The value of an `--rtt` option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trip {
    /// The time of the round-trip.
    Takes(Duration),
    /// `HOST:PORT` to which the round-trip is measured from this host.
    To(String),
}

/// Connects to the address several times, one after the other.
pub fn measure(between: [String; 2], address: &str) -> Result<(Duration, Measured), Failure> {
    let failed = |why: io::Error| {
        let [a, b] = &between;
        let why = match why.kind() {
            io::ErrorKind::TimedOut => format!("no answer within {}", time_words(TIMEOUT)),
            io::ErrorKind::ConnectionRefused => "the port refuses connections".to_owned(),
            _ => why.to_string(),
        };
        Failure::Unreachable(format!(
            "cannot measure the round trip {a}:{b}: {address}: {why}. Name an open port, such as a \
             gateway's, or give the time (--rtt {a}:{b}=85ms)"
        ))
    };
    // Look up the name first, so that the time of the lookup does not count.
    let to = address.to_socket_addrs().and_then(|mut found| {
        found.next().ok_or_else(|| io::Error::other("the name has no address"))
    });
    let to = to.map_err(failed)?;
    let times: io::Result<Vec<Duration>> = (0..TRIES).map(|_| connect(&to)).collect();
    let mut times = times.map_err(failed)?;
    times.sort_unstable();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let (least, median, most) = (times[0], times[TRIES / 2], times[TRIES - 1]);
    let measured = Measured {
        between,
        address: address.to_owned(),
        median_ms: ms(median),
        least_ms: ms(least),
        most_ms: ms(most),
        connections: TRIES,
    };
    Ok((median, measured))
}

fn connect(to: &SocketAddr) -> io::Result<Duration> {
    let begun = Instant::now();
    TcpStream::connect_timeout(to, TIMEOUT)?;
    Ok(begun.elapsed())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn home() -> [String; 2] {
        ["eu".to_owned(), "us".to_owned()]
    }

    #[test]
    fn a_round_trip_is_the_median_of_some_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (time, measured) = measure(home(), &address).unwrap();
        assert!(!time.is_zero() && time < TIMEOUT, "{time:?}");
        assert_eq!(measured.median_ms, time.as_secs_f64() * 1000.0);
        assert!(measured.least_ms <= measured.median_ms && measured.median_ms <= measured.most_ms);
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.incoming().take_while(Result::is_ok).count(), measured.connections);
        let sentence = measured.sentence();
        assert!(sentence.contains("between eu and us: the median of 7 connections"), "{sentence}");
        assert!(sentence.contains(&address), "{sentence}");
    }

    #[test]
    fn the_error_names_an_address_that_does_not_answer() {
        // An outgoing connection's own port: nothing else can listen on it.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let address = client.local_addr().unwrap().to_string();
        let error = measure(home(), &address).unwrap_err().to_string();
        assert!(error.contains(&format!("{address}: the port refuses connections")), "{error}");
        let error = measure(home(), "no-such-host.invalid:5432").unwrap_err().to_string();
        assert!(
            error.contains("no-such-host.invalid:5432") && error.contains("eu:us=85ms"),
            "{error}"
        );
    }
}
