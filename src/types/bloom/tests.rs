use super::*;
use crate::types::extension::RdbField;

struct Filled {
    filter: Filter,
    pages: Vec<Vec<u8>>,
}

fn hash(set: u64, number: u64) -> ItemHash {
    ItemHash::of(&(set << 32 | number).to_le_bytes())
}

impl Filled {
    fn with(parameters: Parameters, items: u64) -> Self {
        let mut it = Self { filter: Filter::new(parameters).unwrap(), pages: Vec::new() };
        let mut offered = 0;
        while it.filter.items() < items {
            let item = hash(0, offered);
            offered += 1;
            if !it.contains(item) {
                let probe = it.filter.admit(item).unwrap().next().unwrap();
                it.pages.resize(it.filter.page_count() as usize, Vec::new());
                probe.set_in(&mut it.pages[probe.page() as usize]);
            }
        }
        assert!((0..offered).all(|number| it.contains(hash(0, number))), "a false negative");
        it
    }

    fn contains(&self, item: ItemHash) -> bool {
        self.filter
            .probes(item)
            .flatten()
            .any(|probe| self.pages.get(probe.page() as usize).is_some_and(|it| probe.is_in(it)))
    }
}

fn encoded(filter: &Filter) -> Vec<u8> {
    let mut bytes = Vec::new();
    filter.encode(&mut bytes);
    bytes
}

#[test]
fn the_false_positive_rate_stays_within_the_requested_one() {
    for error_rate in [0.25, 0.01, 0.001] {
        for capacity in [1, 100, 5000] {
            for (expansion, times) in [(0, 1), (1, 10), (2, 10)] {
                let filled =
                    Filled::with(Parameters { error_rate, capacity, expansion, valkey: None }, capacity * times);
                let trials = (200.0 / error_rate) as u64;
                let rate = (0..trials).filter(|&n| filled.contains(hash(1, n))).count() as f64 / trials as f64;
                assert!(rate <= error_rate, "{rate} for {error_rate}, capacity {capacity}, expansion {expansion}");
            }
        }
    }
}

/// Low rates cannot be measured by sampling, so compute them from the fraction of set bits in each page.
#[test]
fn the_fill_of_the_pages_meets_low_rates() {
    for error_rate in [1e-4, 1e-6, 1e-9] {
        let Filled { filter, pages } =
            Filled::with(Parameters { error_rate, capacity: 50_000, expansion: 0, valkey: None }, 50_000);
        let fill =
            |page: &Vec<u8>| page.iter().map(|it| f64::from(it.count_ones())).sum::<f64>() / 8.0 / page.len() as f64;
        let sum: f64 = pages.iter().map(|page| fill(page).powi(filter.newest().shape.item_bits.into())).sum();
        let rate = sum / pages.len() as f64;
        assert!((error_rate / 4.0..=error_rate).contains(&rate), "{rate} for {error_rate}");
    }
}

#[test]
fn a_filter_is_little_larger_than_the_classic_one() {
    for error_rate in [1e-2, 1e-3, 1e-4, 1e-6] {
        let filter = Filter::new(Parameters { error_rate, capacity: 1_000_000, expansion: 0, valkey: None }).unwrap();
        let classic_bytes = 1e6 * -error_rate.ln() / 2_f64.ln().powi(2) / 8.0;
        assert!((1.0..1.1).contains(&(filter.full_bytes() as f64 / classic_bytes)), "{filter:?}");
    }
}

#[test]
fn a_filter_at_a_limit_refuses_items_and_stays_as_it_is() {
    for (expansion, items, error) in [(0, 1, BloomError::Full), (1, 1024, BloomError::TooManySubFilters)] {
        let mut filter = Filter::new(Parameters { error_rate: 1e-300, capacity: 1, expansion, valkey: None }).unwrap();
        (0..items).for_each(|number| assert!(filter.admit(hash(0, number)).is_ok()));
        let before = encoded(&filter);
        assert_eq!(filter.admit(hash(1, 0)).err(), Some(error));
        assert_eq!(encoded(&filter), before);
        assert_eq!(encoded(&Filter::decode(&before).unwrap()), before);
    }
    let mut filter =
        Filter::new(Parameters { error_rate: 0.01, capacity: 1 << 30, expansion: 1 << 15, valkey: None }).unwrap();
    filter.items = filter.capacity();
    assert_eq!(filter.admit(hash(0, 0)).err(), Some(BloomError::TooLarge));
    assert!(Shape::of(1000, 1e-30).pages < 200, "the lowest rate of any sub-filter");
}

#[test]
fn a_damaged_head_is_refused_or_usable() {
    check_damage(&encoded(&Filled::with(Parameters::DEFAULT, 300).filter));
    check_damage(&encoded(
        &Filter::new(Parameters { valkey: Some(ValkeyLayout::DEFAULT), ..Parameters::DEFAULT }).unwrap(),
    ));
}

fn check_damage(bytes: &[u8]) {
    assert!((0..bytes.len()).all(|end| Filter::decode(&bytes[..end]).is_err()));
    for (offset, byte) in (0..bytes.len()).flat_map(|offset| [0, 1, 0x7f, 0xff].map(|byte| (offset, byte))) {
        let mut damaged = bytes.to_vec();
        damaged[offset] = byte;
        if let Ok(mut filter) = Filter::decode(&damaged)
            && let Some(probe) = filter.admit(hash(1, 0)).into_iter().flatten().last()
        {
            let mut page = Vec::new();
            probe.set_in(&mut page);
            assert!(probe.is_in(&page) && filter.accepts_page(probe.page(), &page));
            assert!(Filter::decode(&encoded(&filter)).is_ok());
        }
    }
}

/// Valkey's sub-filters are bitmaps of the `bloomfilter` crate.
#[test]
fn valkeys_layout_has_the_bits_of_its_library() {
    let layout = ValkeyLayout::DEFAULT;
    for (error_rate, capacity, items) in [(0.01, 100, 2000), (0.6, 1, 50), (1e-9, 100_000, 20)] {
        let mut filter = Filter::new(Parameters { error_rate, capacity, expansion: 2, valkey: Some(layout) }).unwrap();
        let (mut pages, mut expected) = (std::collections::BTreeMap::new(), Vec::new());
        for item in (0..items).map(|number: u32| number.to_string().repeat(number as usize % 9).into_bytes()) {
            filter.admit(filter.hash(&item)).unwrap().for_each(|it| it.set_in(pages.entry(it.page()).or_default()));
            if expected.len() < filter.sub_filters.len() {
                let (capacity, rate) = (capacity << expected.len(), error_rate / f64::from(1 << expected.len()));
                expected.push(
                    bloomfilter::Bloom::<[u8]>::new_for_fp_rate_with_seed(capacity as usize, rate, &layout.seed)
                        .unwrap(),
                );
            }
            expected.last_mut().unwrap().set(&item);
        }
        let pages = Vec::from_iter(pages);
        let fields = filter.to_valkey(&pages).unwrap();
        let bitmaps = fields.iter().filter(|field| matches!(field, RdbField::String(_))).cloned();
        assert!(bitmaps.eq(expected.iter().map(|it| RdbField::String(it.to_bytes().into()))), "{error_rate}");
        assert!((0..fields.len()).all(|end| Filter::from_valkey(&mut fields[..end].iter().cloned()).is_none()));
        let (loaded, loaded_pages) = Filter::from_valkey(&mut fields.into_iter()).unwrap();
        assert_eq!((encoded(&loaded), loaded_pages), (encoded(&Filter::decode(&encoded(&filter)).unwrap()), pages));
    }
}
